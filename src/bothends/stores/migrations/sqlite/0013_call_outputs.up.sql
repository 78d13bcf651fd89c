-- The column is explained in the migration for PostgreSQL.
alter table bothends_effects add column outputs blob;
