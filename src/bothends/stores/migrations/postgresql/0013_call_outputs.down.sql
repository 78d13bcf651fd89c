drop index if exists {s}.effects_undecided;
alter table {s}.effects drop column outputs;
