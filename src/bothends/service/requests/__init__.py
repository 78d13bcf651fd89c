"""The caller's side of request and reply: ``Service.ask``. It uses only the database, and the relay and the workers do the rest
(ADR 36)."""
