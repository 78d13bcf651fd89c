drop table bothends_tasks;
alter table bothends_runs drop column call;
