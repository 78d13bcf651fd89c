-- The process that a connection belongs to, as in runs.worker. Empty for workers of earlier releases.
alter table {s}.sessions add column worker text not null default '';

-- True if the rows of sessions tell whether the marker's worker lives. For workers of earlier releases backend_pid tells.
alter table {s}.runs add column by_sessions boolean not null default false;

-- What a worker has leased, by its name. An operator may have built these beforehand, concurrently.
create index if not exists effects_in_progress on {s}.effects (worker) where state = 'in_progress';
create index if not exists blocked_keys_leased on {s}.blocked_keys (worker) where lease_until is not null;
