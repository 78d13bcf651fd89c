-- JSON: the events, the reply and the task calls that the function of a completed `ctx.once` call has added. Null if none.
alter table {s}.effects add column outputs bytea;
