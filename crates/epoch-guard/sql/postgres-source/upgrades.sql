-- This file has helpers for upgrades. It also has functions that are called only by earlier migration
-- steps, or by transactions that are open during an upgrade.

-- Grants every existing writer the right to call the functions that a migration step has added for
-- writers.
CREATE PROCEDURE epoch_guard.allow_added(VARIADIC names name[])
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    command text;
BEGIN
    FOR command IN
        SELECT format('GRANT EXECUTE ON %s TO %s', added.target, a.grantee::regrole)
        FROM epoch_guard.objects added, epoch_guard.objects admit, aclexplode(admit.acl) a
        WHERE added.name = ANY (names) AND admit.name = 'admit' AND a.grantee NOT IN (0, admit.owner)
    LOOP
        EXECUTE command;
    END LOOP;
END $$;

-- Waits for the transactions that may have begun before the upgrade to schema version 17, which added
-- the floors. The first call of forget() runs this. A transaction keeps using the old, cached functions
-- until it takes a new lock. So a transaction that was open during that upgrade may ignore the floors,
-- and must end before any fence is deleted.
CREATE FUNCTION epoch_guard.await_older_transactions() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    older text[];
    processes text;
BEGIN
    IF (SELECT array_agg(version) FROM epoch_guard.migration
        WHERE version IN (1, 17) AND applied_at = now()) = '{17}' THEN
        PERFORM epoch_guard.refuse('NOT_READY', 'upgrade', 'this transaction has upgraded the guard',
            'commit it, and call forget() in another one');
    END IF;
    FOR try IN 1..150 LOOP
        SELECT array_agg(virtualtransaction), string_agg(pid::text, ', ') INTO older, processes FROM (
            SELECT virtualtransaction, pid FROM pg_locks
            WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
                AND pid <> pg_backend_pid() AND (older IS NULL OR virtualtransaction = ANY (older))
                -- Ignore the locks of VACUUM.
                AND mode <> 'ShareUpdateExclusiveLock'
            GROUP BY virtualtransaction, pid
            -- Only the functions of schema version 17 and later use the sequence next_sweep_ms. So a
            -- transaction that has a lock on that sequence already runs the new functions.
            HAVING bool_or(relation IN ('epoch_guard.fence'::regclass, 'epoch_guard.config'::regclass))
                AND NOT bool_or(relation = 'epoch_guard.next_sweep_ms'::regclass)
        ) transactions;
        IF older IS NULL THEN
            RETURN;
        END IF;
        PERFORM pg_sleep(0.02);
    END LOOP;
    PERFORM epoch_guard.refuse('NOT_READY', 'upgrade',
        format('the first rule waits for open transactions that may be older than the guard''s upgrade, '
            || 'in the processes %s', processes),
        'try again when they have ended (see pg_stat_activity)');
END $$;

-- Removes the row security that steps 1 to 6 put on the guard's tables, because pg_dump refuses such
-- tables. The trigger require_owner replaces it. Returns whether all tables are done; under load, call
-- it again in a new transaction. Writers lock the tables in any order, so to avoid a deadlock this
-- never waits for a table while it holds another.
CREATE FUNCTION epoch_guard.lift_row_security(wait_ms integer DEFAULT 100) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
DECLARE
    target regclass;
    holds_one boolean := false;
    is_done boolean := true;
BEGIN
    PERFORM set_config('lock_timeout', greatest(wait_ms, 1)::text, true);
    FOR target IN
        SELECT oid FROM pg_class WHERE relnamespace = 'epoch_guard'::regnamespace AND relrowsecurity
    LOOP
        BEGIN
            EXECUTE format('LOCK %s %s', target, CASE WHEN holds_one THEN 'NOWAIT' END);
            EXECUTE format('ALTER TABLE %s DISABLE ROW LEVEL SECURITY', target);
            holds_one := true;
        EXCEPTION WHEN lock_not_available THEN
            is_done := false;
        END;
    END LOOP;
    IF holds_one THEN
        CALL epoch_guard.set_privileges();
    END IF;
    RETURN is_done;
END $$;

-- The protected tables that still have the triggers of schema version 6. Partitions are not listed.
CREATE VIEW epoch_guard.outdated_tables AS
    WITH outdated AS MATERIALIZED (
        SELECT p.name, p.template FROM epoch_guard.protected_tables p
            JOIN pg_catalog.pg_trigger ON tgrelid = p.name AND tgname = 'epoch_protect_truncate'
    )
    SELECT * FROM outdated p WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_inherits JOIN outdated parent
        ON parent.name = inhparent AND parent.template = p.template WHERE inhrelid = p.name);

-- Replaces the triggers of a table in `outdated_tables`. The table's owner calls it. Returns false if
-- the table stayed locked for `wait_ms`.
CREATE FUNCTION epoch_guard.protect_again(target regclass, template text, wait_ms integer)
RETURNS boolean LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
DECLARE
    columns_used CONSTANT text := 'SELECT array_agg(DISTINCT refobjsubid) FROM pg_trigger t
        JOIN pg_depend ON classid = t.tableoid AND objid = t.oid AND refobjsubid > 0
        WHERE tgrelid = $1 AND tgfoid = $2';
    before integer[];
    after integer[];
BEGIN
    PERFORM set_config('lock_timeout', wait_ms::text, true);
    EXECUTE columns_used INTO before USING target, 'epoch_guard.refuse_change'::regproc;
    PERFORM epoch_guard.protect(target, template);
    EXECUTE columns_used INTO after USING target, 'epoch_guard.refuse_change'::regproc;
    IF before IS DISTINCT FROM after THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'template',
            format('a column of the scope template of %s was renamed or dropped', target),
            'call protect() with the template that it should have');
    END IF;
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END $$;

-- The old signature of require_admission(). Triggers that were created under schema version 6 still
-- call it.
CREATE FUNCTION epoch_guard.require_admission(scope text, new_scope text) RETURNS boolean
LANGUAGE sql AS $$
    SELECT epoch_guard.require_admission('', scope, new_scope, 0)
$$;

-- The check with which schema version 6 detected lost fences. The upgrade to version 8 calls it once.
-- cutoffs.sql has the current check.
CREATE FUNCTION epoch_guard.is_seeded(database_id bigint, timeline text, trust_failover boolean)
RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT database_id = epoch_guard.database_id()
        AND (trust_failover OR timeline = epoch_guard.timeline())
$$;

-- The objects below are needed only by a call that is already running during the upgrade to schema
-- version 18.
CREATE TABLE epoch_guard.multiples (public_key bytea PRIMARY KEY, points epoch_guard.point[]);
ALTER TABLE epoch_guard.multiples ALTER points SET STORAGE EXTERNAL;

-- Returns an array with only the negated key, which is the one entry that comb_sum() reads.
CREATE FUNCTION epoch_guard.multiples_of(key bytea) RETURNS epoch_guard.point[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN nullif(ARRAY[epoch_guard.negated(epoch_guard.point_decode(key))], '{NULL}');
END $$;

CREATE FUNCTION epoch_guard.comb_sum(
    s numeric, of_base epoch_guard.point[], k numeric, of_key epoch_guard.point[],
    OUT x numeric, OUT y numeric
) LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    SELECT total.x, total.y INTO x, y FROM epoch_guard.sum_by_bits(s, k, of_key[1]) total;
END $$;

CREATE FUNCTION epoch_guard.lock_fence(
    certificate text, scope text, operation text, config epoch_guard.config,
    intent text, payload_sha256 bytea, OUT fence epoch_guard.fence, OUT raised boolean
) LANGUAGE plpgsql AS $$
DECLARE
    locked CONSTANT record := epoch_guard.lock_fence(
        certificate, scope, operation, config, intent, payload_sha256, at_once => false);
BEGIN
    fence := locked.fence;
    raised := locked.raised;
END $$;
