drop table bothends_kept;
drop table bothends_kept_topics;
drop table bothends_sources;
drop table bothends_manifests;
drop table bothends_dropped;
drop table bothends_resent_keys;
alter table bothends_consumers drop column purged_until;
