drop table bothends_timers;

update bothends_blocked_keys set state = 'retrying', next_at = (julianday('now') - 2440587.5) * 86400.0 where state = 'waiting';
drop index bothends_blocked_keys_lines;
drop index bothends_blocked_keys_failing;
drop index bothends_parked_waiting;
drop index bothends_parked_failing;
drop index bothends_runs_with_slots;
alter table bothends_blocked_keys drop column line;
alter table bothends_blocked_keys drop column turn;
alter table bothends_runs drop column slots;
drop table bothends_limit_counters;
drop table bothends_outages;

alter table bothends_effects drop column key_digest;
alter table bothends_inbox drop column key_digest;
alter table bothends_requests drop column key_digest;
