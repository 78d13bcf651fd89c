-- An index is missing if the migration was run by hand on the tables of the first release.
drop index if exists bothends_effects_in_progress;
drop index if exists bothends_blocked_keys_leased;
