-- The column and the index are explained in the migration for PostgreSQL.
alter table bothends_effects add column outputs blob;
create index bothends_effects_undecided on bothends_effects (consumer) where state = 'unknown' and decided_by is null;
