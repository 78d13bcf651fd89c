-- JSON: the events, the reply and the task calls that the function of a completed `ctx.once` call has added. Null if none.
alter table {s}.effects add column outputs bytea;
-- Finds the calls that a stopped worker has left unknown. `decided_by` is also 'handler' if the handler has caught the error.
create index if not exists effects_undecided on {s}.effects (consumer) where state = 'unknown' and decided_by is null;
