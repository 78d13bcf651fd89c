"""Step functions (generators of SQL statements) that all kinds of database share."""
