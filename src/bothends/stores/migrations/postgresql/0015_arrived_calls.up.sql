-- Oldest code: 14
-- Later code does not take the processes of releases up to 0.4.0 into account, so these must not start any more.

-- A Celery worker of 0.4.0 recorded a call's arrival only in the inbox. Such a call is still `sent`, and would count as late.
-- The statement skips a locked row, since a worker or a relay is changing that call.
update {s}.celery_calls
set state = 'ended', message = null, stamps = null, note = 'its arrival is recorded only in the inbox',
    changed_at = clock_timestamp(), deadline = clock_timestamp() + interval '1 day'
where id in (
    select sent.id from {s}.celery_calls sent
    where sent.state = 'sent' and exists (
        select from {s}.consumers c join {s}.inbox i on i.consumer = c.id
        where c.name like '%.celery' and i.id = sent.id and i.source like '%/celery')
    for update skip locked);
