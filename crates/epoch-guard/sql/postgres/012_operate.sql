-- Step 12: the settings and the status of steps 7 to 11.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (12, false);

CREATE OR REPLACE VIEW epoch_guard.settings AS
    SELECT s.* FROM epoch_guard.config, epoch_guard.patience, LATERAL (VALUES
        ('audience', audience, 'a name of up to 256 bytes, or nothing'),
        ('signatures', signatures::text, 'a number from 1 to 9'),
        ('skew', skew::text, 'a duration of up to a day'),
        ('max_future', max_future::text, 'a duration of up to 366 days'),
        ('intent_age', intent_age::text, 'a duration of up to 100 years'),
        ('intents_per_scope', intents_per_scope::text, 'a number from 1'),
        ('outcome_bytes', outcome_bytes::text, 'a size, such as 65536 or 64kB'),
        ('refusals', refusals::text, 'a number from 0'),
        ('trust_failover', trust_failover::text, 'true or false'),
        ('patience', patience.patience::text, 'a duration from 10 ms to a day')
    ) s (name, value, allowed);

CREATE OR REPLACE FUNCTION epoch_guard.configure(name text, value text) RETURNS void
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
    ELSIF name = 'patience' THEN
        UPDATE epoch_guard.patience p SET patience = value::interval WHERE p.single;
        RETURN;
    END IF;
    EXECUTE format('UPDATE epoch_guard.config SET generation = generation + 1, %1$I = %2$L
        WHERE %1$I IS DISTINCT FROM %2$L', name, value);
EXCEPTION WHEN data_exception OR integrity_constraint_violation THEN
    PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'setting',
        format('the setting %s cannot be %s', name, epoch_guard.shown(value)), 'give ' || allowed);
END $$;

-- A schema-only dump restores the guard without its rows. This puts back those of a new guard. Each
-- later step replaces it.
CREATE PROCEDURE epoch_guard.refill() LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM epoch_guard.migration) THEN
        INSERT INTO epoch_guard.migration SELECT step, step <= 6 FROM generate_series(1, 12) step;
        INSERT INTO epoch_guard.config (database_id, timeline) VALUES (0, '');
        INSERT INTO epoch_guard.last_reseed DEFAULT VALUES;
        INSERT INTO epoch_guard.patience DEFAULT VALUES;
        PERFORM epoch_guard.multiples_of(epoch_guard.negated_base());
        CALL epoch_guard.begin_anew();
    END IF;
END $$;

ALTER FUNCTION epoch_guard.pin RENAME TO set_pin;
CREATE FUNCTION epoch_guard.pin(pin text, replace boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    CALL epoch_guard.refill();
    PERFORM epoch_guard.set_pin(pin, replace);
END $$;

-- What stops writes (`blocks`), or lets a writer get around the guard.
CREATE OR REPLACE FUNCTION epoch_guard.problems(OUT blocks boolean, OUT problem text, OUT next_step text)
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
    -- Certificates live for 12 hours.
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

-- What `epochctl guard status` shows.
CREATE OR REPLACE FUNCTION epoch_guard.status() RETURNS jsonb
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
        'problems', ARRAY(SELECT p FROM epoch_guard.problems() p ORDER BY blocks DESC, problem)
    ) FROM epoch_guard.config
$$;

-- Last, because it keeps its locks until the commit.
DO $$ BEGIN PERFORM epoch_guard.lift_row_security(); END $$;

CALL epoch_guard.set_privileges();
COMMIT;
