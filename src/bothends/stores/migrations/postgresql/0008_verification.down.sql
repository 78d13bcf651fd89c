drop table {s}.kept, {s}.kept_topics, {s}.sources, {s}.manifests, {s}.dropped, {s}.resent_keys;
alter table {s}.consumers drop column purged_until;
