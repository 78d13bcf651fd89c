alter table {s}.effects drop column outputs;
