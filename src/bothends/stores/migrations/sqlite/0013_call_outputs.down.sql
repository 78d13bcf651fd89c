drop index bothends_effects_undecided;
alter table bothends_effects drop column outputs;
