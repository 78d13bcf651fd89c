drop table {s}.tasks;
alter table {s}.runs drop column call;
alter table {s}.sessions drop column renewed, drop column run, drop column call;
