drop table bothends_celery_workers;
drop table bothends_celery_calls;
