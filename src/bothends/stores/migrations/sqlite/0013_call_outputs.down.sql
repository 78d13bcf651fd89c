alter table bothends_effects drop column outputs;
