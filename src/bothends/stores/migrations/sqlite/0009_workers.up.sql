-- What a worker has leased, by its name. Without a server all workers are on one host, whose kernel tells whether they live.
create index bothends_effects_in_progress on bothends_effects (worker) where state = 'in_progress';
create index bothends_blocked_keys_leased on bothends_blocked_keys (worker) where lease_until is not null;
