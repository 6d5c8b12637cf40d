-- Helpers for the upgrade of an older guard.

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

-- Removes the row security that version 6 put on the guard's tables, because pg_dump refuses such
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
