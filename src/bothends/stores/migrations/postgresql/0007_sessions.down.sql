drop table {s}.sessions;
alter table {s}.runs drop column lapses;
