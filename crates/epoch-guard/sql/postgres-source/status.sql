-- The report of `epochctl guard status`. No admission depends on this file.

-- Returns the JSON that `epochctl guard status` shows.
CREATE FUNCTION epoch_guard.status() RETURNS jsonb
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'version', (SELECT max(version) FROM epoch_guard.migration),
        'pin', 'epochd-root:' || cluster || ':' || epoch_guard.to_base64url(root),
        'next_pins', ARRAY(
            SELECT 'epochd-root:' || cluster || ':' || epoch_guard.to_base64url(next.root)
            FROM epoch_guard.next_root next ORDER BY place),
        'incarnation', bundle -> 'incarnation',
        'bundle', bundle -> 'sequence',
        'bundle_expires_at', epoch_guard.as_time(bundle -> 'exp'),
        'fences', (SELECT count(*) FROM epoch_guard.fence),
        'refusals', (SELECT count(*) FROM epoch_guard.refusal),
        'settings', (SELECT jsonb_object_agg(name, value) FROM epoch_guard.settings),
        'writers', ARRAY(SELECT role::text FROM epoch_guard.writers ORDER BY 1),
        'maintainers', ARRAY(SELECT role FROM epoch_guard.maintainer ORDER BY 1),
        'overrides', (SELECT count(*) FROM epoch_guard.overridden),
        'tables', (SELECT coalesce(jsonb_object_agg(name::text, template), '{}')
            FROM epoch_guard.protected_tables),
        'inserters', (SELECT coalesce(jsonb_object_agg(target::regclass::text, inserters), '{}')
            FROM epoch_guard.insert_triggers, epoch_guard.inserters_of(trigger) inserters WHERE inserters <> '{}'),
        'forgetting', ARRAY(
            SELECT jsonb_build_object('prefix', prefix, 'after_ms', epoch_guard.duration_ms(r.after),
                'floor', to_jsonb(f) - 'prefix')
            FROM epoch_guard.forget_rule r FULL JOIN epoch_guard.floor f USING (prefix) ORDER BY prefix),
        'event_trigger', EXISTS (TABLE epoch_guard.event_trigger),
        'ahead', ARRAY(SELECT a FROM epoch_guard.ahead((bundle ->> 'incarnation')::uuid, 1::bigint << 53) a),
        'problems', ARRAY(SELECT p FROM epoch_guard.problems() p ORDER BY blocks DESC, problem)
    ) FROM epoch_guard.config
$$;

-- The tables whose row triggers all fire, with their templates.
CREATE VIEW epoch_guard.protected_tables AS
    SELECT target::regclass AS name, epoch_guard.enforced_template(trigger) COLLATE "C" AS template
    FROM epoch_guard.insert_triggers WHERE epoch_guard.is_enforced(target);

-- Warns if intents expire too early, or if the sweep has fallen behind although new grants are writing.
CREATE FUNCTION epoch_guard.retention_problems(OUT problem text, OUT next_step text)
RETURNS SETOF record LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('a scope keeps only %s intents, so a retry within intent_age can take effect twice',
            intents_per_scope),
        'run `epochctl guard install --set intents_per_scope=unlimited`'
    FROM epoch_guard.config WHERE intents_per_scope <> epoch_guard.unlimited()
    UNION ALL
    SELECT format('intents are replayed for only %s, so a later retry takes effect twice', intent_age),
        'give a lifetime with its unit, as in `epochctl guard install --set intent_age=7d`'
    FROM epoch_guard.config WHERE intent_age < '2 minutes'
    UNION ALL
    SELECT format('writes do not keep up with deleting expired rows from: %s', string_agg(target, ', ')),
        'as the guard''s owner, repeat SELECT epoch_guard.sweep() until it is false'
    FROM epoch_guard.swept_tables t LEFT JOIN epoch_guard.sweep_pass p USING (target), epoch_guard.migration m
    -- Skip a table that the sweep has not visited yet, because the rule for deleting its rows was only
    -- just set. The table `intent` is never skipped, because it is swept without a rule. 86400000 ms is
    -- a day.
    WHERE m.version = 17 AND (p.began_ms IS NOT NULL OR target = 'intent')
        AND greatest(p.began_ms, epoch_guard.to_ms(m.applied_at))
            < epoch_guard.agreed_now_ms() - greatest(t.age_ms, 86400000)
    HAVING count(*) > 0
$$;

-- Returns every problem. If a problem has `blocks` set, `epochctl guard status` fails.
CREATE FUNCTION epoch_guard.problems(OUT blocks boolean, OUT problem text, OUT next_step text)
RETURNS SETOF record LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH config AS (
        SELECT *, epoch_guard.as_time(bundle -> 'exp') AS expires FROM epoch_guard.config
    ), guard AS (
        SELECT relowner::regrole AS owner FROM pg_class WHERE oid = 'epoch_guard.fence'::regclass
    ), protected AS (
        SELECT DISTINCT c.oid::regclass AS name, c.relowner, c.relispartition, n.nspowner
        FROM pg_trigger t, epoch_guard.table_tree(t.tgrelid) member
            JOIN pg_class c ON c.oid = member JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE t.tgfoid = 'epoch_guard.refuse_change'::regproc AND c.relpersistence <> 't'
    ), filled AS (
        SELECT target FROM epoch_guard.unseen_triggers u WHERE epoch_guard.has_earlier_rows(u)
        UNION
        SELECT target FROM epoch_guard.insert_triggers JOIN epoch_guard.seen_trigger s USING (target),
            epoch_guard.last_reseed r
        -- A cutoff matters for 12 hours, which is the lifetime of a certificate.
        WHERE s.cutoff > greatest(r.cutoff, epoch_guard.to_ms(now() - interval '12 hours'))
    )
    SELECT true, 'the guard trusts no cluster yet', 'run `epochctl guard install --pin PIN`'
    FROM config WHERE root IS NULL
    UNION ALL
    SELECT (expires + skew > now()) IS NOT TRUE,
        coalesce('the trust bundle ends at ' || expires, 'the guard has no trust bundle'),
        'run `epochctl guard install` to import the newest'
    FROM config WHERE root IS NOT NULL AND (expires IS NULL
        OR expires < now() + (bundle -> 'lifetime')::bigint * interval '0.25 seconds')
    UNION ALL
    SELECT true, 'a fence or floor is ahead of the cluster, and refuses all of its grants',
        'if a key has leaked, replace it first; then run `epochctl guard repair`'
    FROM config WHERE EXISTS (SELECT FROM epoch_guard.ahead((bundle ->> 'incarnation')::uuid, 1::bigint << 53))
    UNION ALL
    SELECT false, 'this database may lack fences (a restore, copy, crash, failover or new guard), so '
            || 'grants from before must prove that they are still held',
        'the libraries do that by themselves; for plain SQL writers, run `epochctl guard reseed`'
    FROM config, epoch_guard.last_reseed r, epoch_guard.cutoff_due() due
    -- A writer may raise a due cutoff meanwhile, so the stored one is read last.
    WHERE CASE WHEN due = 'epoch_guard.copy_cutoff'::regclass OR due IS NOT NULL AND NOT trust_failover THEN true
        ELSE epoch_guard.last_cutoff(trust_failover)
            > greatest(r.cutoff, epoch_guard.to_ms(now() - interval '12 hours')) END
    UNION ALL
    SELECT false, 'no role may admit writes', 'run `epochctl guard install --writer ROLE`'
    FROM guard JOIN pg_roles ON pg_roles.oid = owner
    WHERE NOT rolcanlogin AND NOT EXISTS (SELECT FROM epoch_guard.writers)
    UNION ALL
    SELECT false, 'the guard''s tables have row security, so a pg_dump without BYPASSRLS fails',
        'run `epochctl guard install`, or repeat SELECT epoch_guard.lift_row_security() until it is true'
    WHERE EXISTS (SELECT FROM pg_class WHERE relnamespace = 'epoch_guard'::regnamespace AND relrowsecurity)
    UNION ALL
    SELECT false, format('%s has the triggers of version 6, which a dropped column removes, and which '
            || 'let rows share a scope', name),
        format('as its owner, run SELECT epoch_guard.protect(%L, %L)', name, template)
    FROM epoch_guard.outdated_tables
    UNION ALL
    SELECT false, 'the writers have several roles, and one cannot end another''s stalled transaction',
        format('if they share scopes, run GRANT pg_signal_backend TO %s', owner)
    FROM guard WHERE NOT pg_has_role(owner, 'pg_signal_backend', 'USAGE') AND 1 < (
        SELECT count(*) FROM epoch_guard.writers WHERE NOT pg_has_role(role, 'pg_signal_backend', 'USAGE'))
    UNION ALL
    SELECT false, format('the writer %s can write without a certificate, through override()', w.role),
        'give people and migrations a role of their own'
    FROM epoch_guard.writers w WHERE EXISTS (
        SELECT FROM epoch_guard.maintainer m JOIN pg_roles ON rolname = m.role
        WHERE pg_has_role(w.role, oid, 'MEMBER'))
    UNION ALL
    SELECT DISTINCT false, format('the inserter %s of %s has no effect: it %s', epoch_guard.shown(inserter),
        coalesce(pg_partition_root(target), target::regclass), p.problem), p.next_step
    FROM epoch_guard.insert_triggers, unnest(epoch_guard.inserters_of(trigger)) inserter,
        epoch_guard.inserter_problem(inserter) p
    WHERE p.problem IS NOT NULL
    UNION ALL
    SELECT false, 'no table is protected, so a writer can skip the guard', 'call epoch_guard.protect'
    -- A ledger needs no protected table.
    WHERE NOT EXISTS (SELECT FROM protected) AND (
        SELECT bool_and(has_function_privilege(w.role, 'epoch_guard.begin_call'::regproc, 'EXECUTE'))
        FROM epoch_guard.writers w) IS NOT TRUE
    UNION ALL
    SELECT false, format('the guard belongs to %s, a role that can log in', owner),
        'install it as a role without login (`--owner`), or keep applications from using this one'
    FROM guard JOIN pg_roles ON pg_roles.oid = owner WHERE rolcanlogin
    UNION ALL
    SELECT true, format('the event trigger runs with the rights of every role that changes a table, and %s can '
            || 'now replace its code without being a superuser', array_to_string(owners, ', ')),
        format('run DROP EVENT TRIGGER %I; if you accept that risk, then CALL epoch_guard.add_event_trigger()', evtname)
    FROM epoch_guard.event_trigger JOIN pg_event_trigger t USING (evtname), epoch_guard.code_owners() owners
    WHERE owners <> '{}' AND obj_description(t.oid, 'pg_event_trigger') IS DISTINCT FROM 'Trusts ' || owners::text
    UNION ALL
    SELECT false, format('the writer %s can act as the guard''s owner %s', role, owner),
        'revoke that membership'
    FROM epoch_guard.writers, guard WHERE pg_has_role(role, owner, 'MEMBER')
    UNION ALL
    SELECT false, format('%s has more privileges on the guard than a writer needs', grantee),
        'run `epochctl guard install`, or CALL epoch_guard.set_privileges()'
    FROM epoch_guard.excess_privileges GROUP BY grantee
    UNION ALL
    SELECT false, format('the writer %s owns %s, and can drop its triggers', role, name),
        format('run ALTER TABLE %s OWNER TO a role that the application cannot use', name)
    FROM epoch_guard.writers, protected WHERE pg_has_role(role, relowner, 'MEMBER')
    UNION ALL
    SELECT false, format('the writer %s owns the schema of %s, and can drop the table', role, name),
        'give the schema, or the database if it is `public`, to another role'
    FROM epoch_guard.writers, (
        SELECT name, nspowner FROM protected
        UNION SELECT 'epoch_guard.fence', nspowner FROM pg_namespace
        WHERE oid = 'epoch_guard'::regnamespace
    ) tables WHERE pg_has_role(role, nspowner, 'MEMBER')
    UNION ALL
    SELECT false, format('the writer %s can create and replace triggers on %s', role, name),
        format('run REVOKE TRIGGER ON %s FROM %s', name, role)
    FROM epoch_guard.writers, protected
    WHERE has_table_privilege(role, name, 'TRIGGER') AND NOT pg_has_role(role, relowner, 'MEMBER')
    UNION ALL
    SELECT is_new_partition OR NOT epoch_guard.is_enforced(name), format(CASE
            WHEN is_closed THEN '%s has taken the name of a protected table, and refuses all writes'
            WHEN is_dropped THEN 'the row triggers on %s are gone, as after a dropped column or a detached partition'
            WHEN is_new_partition THEN 'a writer may TRUNCATE the new partition %s'
            WHEN epoch_guard.is_enforced(name) THEN 'a trigger of the guard on %s is missing or not always enabled'
            ELSE 'a trigger of the guard on %s is missing or not always enabled, so the table takes writes '
                || 'without a certificate' END, name),
        'call epoch_guard.protect again, or unprotect'
    FROM protected, LATERAL (
        SELECT count(*) FILTER (WHERE tgenabled = 'A') AS enabled,
            count(*) = 1 AND bool_and(length(tgargs) = 1 AND tgenabled = 'A') AS is_closed,
            count(*) > 0 AND count(*) FILTER (WHERE tgnargs = 0) < 3 AS is_dropped,
            relispartition AND count(*) = 3 AND bool_and(tgnargs = 0 AND tgenabled = 'A') AS is_new_partition
        FROM pg_trigger WHERE tgrelid = name AND tgfoid = 'epoch_guard.refuse_change'::regproc
    ) triggers WHERE enabled < 4 AND (NOT is_new_partition
        OR EXISTS (SELECT FROM epoch_guard.writers WHERE has_table_privilege(role, name, 'TRUNCATE')))
    UNION ALL
    SELECT DISTINCT true, name || ' has taken the name of a protected table, and takes writes without a '
            || 'certificate, so the guard admits no write',
        'call epoch_guard.protect for it (for a view: for each of its tables), or epoch_guard.unprotect if that '
            || 'is intended'
    FROM epoch_guard.open_tables WHERE name NOT IN (SELECT p.name::text FROM protected p)
    UNION ALL
    SELECT DISTINCT false, format('the protected table %s was renamed or dropped, so the guard cannot tell '
            || 'whether an unprotected table has taken its place', name),
        'protect any such table, and run `epochctl guard install`'
    FROM epoch_guard.protected_name WHERE target::regclass::text NOT IN (SELECT name FROM epoch_guard.protected_name)
        AND name NOT IN (SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'p'))
    UNION ALL
    SELECT false, format('rows of %s were written without the guard and may lack fences, so grants from '
            || 'before must prove that they are still held',
            string_agg(DISTINCT coalesce(pg_partition_root(target), target::regclass)::text, ', ')),
        'the libraries do that by themselves; for plain SQL writers, run `epochctl guard reseed`'
    FROM filled HAVING count(*) > 0
    UNION ALL
    SELECT false, format('gateways have calls in doubt: %s', count(*)), 'run `epoch-gateway doubts`'
    FROM epoch_guard.calls WHERE state = 'in_doubt' HAVING count(*) > 0
    UNION ALL
    SELECT false, * FROM epoch_guard.retention_problems()
$$;
