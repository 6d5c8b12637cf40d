-- The report of `epochctl guard status`. No admission depends on this file.
--
-- The problems are found in three layers: problems() calls problems_13(), which calls problems_12().
-- The numbers name the migration steps that added the functions. The outer two functions recognise some
-- rows by their text, so change such a text in both places.

-- Returns the JSON that `epochctl guard status` shows.
CREATE FUNCTION epoch_guard.status() RETURNS jsonb
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'version', (SELECT max(version) FROM epoch_guard.migration),
        'pin', 'epochd-root:' || cluster || ':' || epoch_guard.to_base64url(root),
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
        'forgetting', ARRAY(
            SELECT jsonb_build_object('prefix', prefix, 'after_ms', epoch_guard.duration_ms(r.after),
                'floor', to_jsonb(f) - 'prefix')
            FROM epoch_guard.forget_rule r FULL JOIN epoch_guard.floor f USING (prefix) ORDER BY prefix),
        'problems', ARRAY(SELECT p FROM epoch_guard.problems() p ORDER BY blocks DESC, problem)
    ) FROM epoch_guard.config
$$;

-- The tables whose row triggers all fire, with their templates.
CREATE VIEW epoch_guard.protected_tables AS
    SELECT target::regclass AS name, epoch_guard.enforced_template(trigger) COLLATE "C" AS template
    FROM epoch_guard.insert_triggers WHERE epoch_guard.is_enforced(target);

-- Returns every problem. If a problem has `blocks` set, `epochctl guard status` fails. On top of
-- problems_13(), this sets `blocks` for a table that accepts unfenced writes, and adds the tables whose
-- rows may lack fences.
CREATE FUNCTION epoch_guard.problems(OUT blocks boolean, OUT problem text, OUT next_step text)
RETURNS SETOF record LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH unfenced AS (
        SELECT DISTINCT
            format('a trigger of the guard on %s is missing or not always enabled', member) AS problem
        FROM pg_trigger, epoch_guard.table_tree(tgrelid) member
        WHERE tgfoid = 'epoch_guard.refuse_change'::regproc AND NOT epoch_guard.is_enforced(member)
    ), filled AS (
        SELECT target FROM epoch_guard.unseen_triggers u WHERE epoch_guard.has_earlier_rows(u)
        UNION
        SELECT target FROM epoch_guard.insert_triggers JOIN epoch_guard.seen_trigger s USING (target),
            epoch_guard.last_reseed r
        -- A cutoff matters for 12 hours, which is the lifetime of a certificate.
        WHERE s.cutoff > greatest(r.cutoff, epoch_guard.to_ms(now() - interval '12 hours'))
    )
    SELECT p.blocks OR u.problem IS NOT NULL,
        coalesce(u.problem || ', so the table takes writes without a certificate', p.problem), p.next_step
    FROM epoch_guard.problems_13() p LEFT JOIN unfenced u USING (problem)
    UNION ALL
    SELECT false, format('rows of %s were written without the guard and may lack fences, so grants from '
            || 'before must prove that they are still held',
            string_agg(DISTINCT coalesce(pg_partition_root(target), target::regclass)::text, ', ')),
        'the libraries do that by themselves; for plain SQL writers, run `epochctl guard reseed`'
    FROM filled HAVING count(*) > 0
    UNION ALL
    SELECT false, * FROM epoch_guard.retention_problems()
$$;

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

-- Returns problems_12(), and a warning for calls in doubt. If all writers are gateways, it drops the
-- warning that no table is protected, because a ledger needs no protected table.
CREATE FUNCTION epoch_guard.problems_13(OUT blocks boolean, OUT problem text, OUT next_step text)
RETURNS SETOF record LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM epoch_guard.problems_12() p WHERE p.next_step <> 'call epoch_guard.protect' OR (
        SELECT bool_and(has_function_privilege(w.role, 'epoch_guard.begin_call'::regproc, 'EXECUTE'))
        FROM epoch_guard.writers w) IS NOT TRUE
    UNION ALL
    SELECT false, format('gateways have calls in doubt: %s', count(*)), 'run `epoch-gateway doubts`'
    FROM epoch_guard.calls WHERE state = 'in_doubt' HAVING count(*) > 0
$$;

-- Returns the problems that stop writes (`blocks`), or that let a writer bypass the guard.
CREATE FUNCTION epoch_guard.problems_12(OUT blocks boolean, OUT problem text, OUT next_step text)
RETURNS SETOF record LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH config AS (
        SELECT *, epoch_guard.as_time(bundle -> 'exp') AS expires FROM epoch_guard.config
    ), guard AS (
        SELECT relowner::regrole AS owner FROM pg_class WHERE oid = 'epoch_guard.fence'::regclass
    ), protected AS (
        SELECT DISTINCT c.oid::regclass AS name, c.relowner, n.nspowner
        FROM pg_trigger t, epoch_guard.table_tree(t.tgrelid) member
            JOIN pg_class c ON c.oid = member JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE t.tgfoid = 'epoch_guard.refuse_change'::regproc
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
    SELECT false, 'this database may lack fences (a restore, copy, crash, failover or new guard), so '
            || 'grants from before must prove that they are still held',
        'the libraries do that by themselves; for plain SQL writers, run `epochctl guard reseed`'
    FROM config, epoch_guard.last_reseed r, epoch_guard.last_cutoff(trust_failover) latest
    -- A cutoff matters for 12 hours, which is the lifetime of a certificate.
    WHERE latest > greatest(r.cutoff, epoch_guard.to_ms(now() - interval '12 hours'))
        OR epoch_guard.cutoff_due() = 'epoch_guard.copy_cutoff'::regclass
        OR epoch_guard.cutoff_due() IS NOT NULL AND NOT trust_failover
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
    SELECT false, 'no table is protected, so a writer can skip the guard', 'call epoch_guard.protect'
    WHERE NOT EXISTS (SELECT FROM protected)
    UNION ALL
    SELECT false, format('the guard belongs to %s, a role that can log in', owner),
        'install it as a role without login (`--owner`), or keep applications from using this one'
    FROM guard JOIN pg_roles ON pg_roles.oid = owner WHERE rolcanlogin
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
    SELECT is_dropped, format(CASE WHEN is_dropped
            THEN 'the row triggers on %s are gone, as after a dropped column or a detached partition'
            ELSE 'a trigger of the guard on %s is missing or not always enabled' END, name),
        'call epoch_guard.protect again, or unprotect'
    FROM protected, LATERAL (
        SELECT count(*) FILTER (WHERE tgenabled = 'A') AS enabled,
            count(*) > 0 AND count(*) FILTER (WHERE tgnargs = 0) < 3 AS is_dropped
        FROM pg_trigger WHERE tgrelid = name AND tgfoid = 'epoch_guard.refuse_change'::regproc
    ) triggers WHERE enabled < 4
$$;
