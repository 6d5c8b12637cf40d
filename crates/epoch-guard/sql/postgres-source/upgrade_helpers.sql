-- Replaces what a guard of version 6 has left in a database: its row security and its triggers.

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
