-- Oldest code: 14
-- The mark and the statement are explained in the migration for PostgreSQL.
update bothends_celery_calls as sent
set state = 'ended', message = null, stamps = null, note = 'its arrival is recorded only in the inbox',
    changed_at = (julianday('now') - 2440587.5) * 86400.0, deadline = (julianday('now') - 2440587.5) * 86400.0 + 86400.0
where state = 'sent' and exists (
    select 1 from bothends_consumers c cross join bothends_inbox i
    where c.name like '%.celery' and i.consumer = c.id and i.id = sent.id and i.source like '%/celery');
