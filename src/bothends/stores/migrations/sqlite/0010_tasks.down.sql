drop table bothends_tasks;
