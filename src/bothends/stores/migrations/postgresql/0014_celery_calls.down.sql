drop table {s}.celery_workers;
drop table {s}.celery_calls;
