-- An index is missing if the migration was run by hand on the tables of the first release.
drop index if exists {s}.effects_in_progress, {s}.blocked_keys_leased;
alter table {s}.runs drop column by_sessions;
alter table {s}.sessions drop column worker;
