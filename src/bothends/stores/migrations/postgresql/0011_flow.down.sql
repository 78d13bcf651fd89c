alter table {s}.inbox drop column key_digest;
alter table {s}.effects drop column key_digest;
alter table {s}.requests drop column key_digest;

drop table {s}.timers;

update {s}.blocked_keys set state = 'retrying', next_at = clock_timestamp() where state = 'waiting';
drop index {s}.blocked_keys_lines, {s}.blocked_keys_failing, {s}.parked_waiting, {s}.parked_failing, {s}.runs_with_slots;
alter table {s}.blocked_keys drop column line, drop column turn;
alter table {s}.runs drop column slots;
drop table {s}.limit_counters;
drop table {s}.outages;
