-- Step 6: what the guard's owner does: writers, settings, reseeding and status.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (6, true);

-- Lets a role admit writes, and read fences and refusals.
CREATE FUNCTION epoch_guard.allow(writer regrole) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    object record;
BEGIN
    FOR object IN SELECT * FROM epoch_guard.objects WHERE epoch_guard.intended_for(name) = 'writers'
    LOOP
        EXECUTE format('GRANT %s ON %s TO %s', object.privilege, object.target, writer);
    END LOOP;
END $$;

CREATE VIEW epoch_guard.settings AS
    SELECT s.* FROM epoch_guard.config, LATERAL (VALUES
        ('audience', audience, 'a name of up to 256 bytes, or nothing'),
        ('signatures', signatures::text, 'a number from 1 to 9'),
        ('skew', skew::text, 'a duration of up to a day'),
        ('max_future', max_future::text, 'a duration of up to 366 days'),
        ('intent_age', intent_age::text, 'a duration of up to 100 years'),
        ('intents_per_scope', intents_per_scope::text, 'a number from 1'),
        ('outcome_bytes', outcome_bytes::text, 'a size, such as 65536 or 64kB'),
        ('refusals', refusals::text, 'a number from 0'),
        ('trust_failover', trust_failover::text, 'true or false')
    ) s (name, value, allowed);

CREATE FUNCTION epoch_guard.configure(name text, value text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    allowed text;
BEGIN
    name := replace(lower(btrim(name)), '-', '_');
    value := nullif(epoch_guard.trimmed(value), '');
    SELECT s.allowed INTO allowed FROM epoch_guard.settings s WHERE s.name = name;
    IF NOT FOUND THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'setting',
            format('there is no setting %s', epoch_guard.shown(name)),
            'use one of ' || (SELECT string_agg(s.name, ', ') FROM epoch_guard.settings s));
    END IF;
    IF name = 'outcome_bytes' THEN
        value := pg_size_bytes(regexp_replace(value, '([km])i?b?$', E'\\1B', 'i'));
    ELSIF name IN ('intents_per_scope', 'refusals') THEN
        value := translate(value, '_,', '');
    END IF;
    EXECUTE format('UPDATE epoch_guard.config SET generation = generation + 1, %1$I = %2$L
        WHERE %1$I IS DISTINCT FROM %2$L', name, value);
EXCEPTION WHEN data_exception OR integrity_constraint_violation THEN
    PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'setting',
        format('the setting %s cannot be %s', name, epoch_guard.shown(value)), 'give ' || allowed);
END $$;

-- Makes a restored database safe again, whichever fences it lost. `epoch` is one that the cluster
-- issued after the restore, in any scope. `grants` are those it held after that, as
-- [{"scope": ..., "epoch": ...}]. Every other grant of before is refused from now on.
CREATE FUNCTION epoch_guard.reseed(incarnation uuid, epoch bigint, grants jsonb DEFAULT '[]')
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    config CONSTANT epoch_guard.config := epoch_guard.pinned_config();
    -- Epochs of one millisecond are not ordered across scopes, so the floor is the next one.
    floor CONSTANT bigint := ((epoch >> 10) + 1) << 10;
BEGIN
    IF (incarnation = (config.bundle ->> 'incarnation')::uuid) IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'incarnation',
            format('the trust bundle is not of the incarnation %s', incarnation),
            'import the cluster''s bundles first');
    ELSIF (to_timestamp(epoch / 1024000.0)
        BETWEEN clock_timestamp() - interval '10 minutes' AND clock_timestamp() + interval '366 days'
    ) IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'epoch',
            format('epoch %s was not issued in the last ten minutes', epoch),
            'use a fresh one, and check the clocks of the cluster and the database');
    END IF;
    UPDATE epoch_guard.config c SET generation = c.generation + 1,
        database_id = epoch_guard.database_id(), timeline = epoch_guard.timeline(),
        floor_incarnation = incarnation, floor_epoch = floor WHERE c.single;
    DELETE FROM epoch_guard.reseeded WHERE true;
    INSERT INTO epoch_guard.reseeded
    SELECT g.scope, max(g.epoch) FROM jsonb_to_recordset(grants) g (scope text, epoch bigint)
    WHERE g.epoch < floor GROUP BY g.scope;
END $$;

-- The roles with login that may call admit(), except superusers: nothing keeps those out.
CREATE VIEW epoch_guard.writers AS
    SELECT oid::regrole AS role FROM pg_catalog.pg_roles
    WHERE rolcanlogin AND NOT rolsuper AND EXISTS (
        SELECT FROM epoch_guard.objects o, aclexplode(o.acl) a
        WHERE o.name = 'admit' AND a.grantee NOT IN (0, o.owner)
            AND pg_has_role(pg_roles.oid, a.grantee, 'MEMBER'));

-- What stops all writes (`blocks`), or lets a writer get around the guard.
CREATE FUNCTION epoch_guard.problems(OUT blocks boolean, OUT problem text, OUT next_step text)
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
    SELECT true, 'this database was restored, copied or promoted, and must be reseeded',
        'run `epochctl guard reseed`'
    FROM config WHERE NOT epoch_guard.is_seeded(database_id, timeline, trust_failover)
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
    SELECT false, format('a trigger of the guard on %s is missing or not always enabled', name),
        'call epoch_guard.protect again'
    FROM protected WHERE 4 > (SELECT count(*) FROM pg_trigger WHERE tgrelid = name
        AND tgfoid = 'epoch_guard.refuse_change'::regproc AND tgenabled = 'A')
$$;

-- What `epochctl guard status` shows.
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
        'tables', (SELECT coalesce(jsonb_object_agg(name::text, template), '{}')
            FROM epoch_guard.protected_tables),
        'problems', ARRAY(SELECT p FROM epoch_guard.problems() p ORDER BY blocks DESC, problem)
    ) FROM epoch_guard.config
$$;

CALL epoch_guard.set_privileges();
COMMIT;
