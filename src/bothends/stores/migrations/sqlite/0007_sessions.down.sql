alter table bothends_runs drop column lapses;
