-- Runs after the migrations that follow the carry-over. Roles, the owner among them, get on each new table and function the
-- rights that they have on an old one, so no grant has to be repeated.
do $$
declare
    given record;
begin
    for given in
        select a.privilege_type as what, a.grantee, made.oid::regclass::text as object
        from pg_class known, aclexplode(coalesce(known.relacl, acldefault('r', known.relowner))) a, pg_class made
        where made.relnamespace = known.relnamespace and (
            known.oid = '{s}.outbox'::regclass and made.relname = 'given_ids'
            or known.oid = '{s}.consumers'::regclass and made.relname in (
                'given_ids', 'consumer_hours', 'group_members', 'group_positions', 'requests', 'sequences', 'dead_counts',
                'dead_holds', 'redrive_jobs', 'redrive_letters'))
        union
        select a.privilege_type, a.grantee, 'function ' || made.oid::regprocedure
        from pg_proc known, aclexplode(coalesce(known.proacl, acldefault('f', known.proowner))) a, pg_proc made
        where known.oid = '{s}.inbox_commit_check'::regproc and made.pronamespace = known.pronamespace
            and made.proname in ('inbox_admit', 'inbox_add_new', 'dead_count')
    loop
        execute 'grant ' || given.what || ' on ' || given.object || ' to '
            || case given.grantee when 0 then 'public' else given.grantee::regrole::text end;
    end loop;
end $$;
