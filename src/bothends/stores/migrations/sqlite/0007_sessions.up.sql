-- The column is explained in the migration for PostgreSQL. Without a server there are no sessions, and no table for them.
alter table bothends_runs add column lapses integer not null default 0;
