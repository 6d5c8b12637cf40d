-- Step 7: privileges that let backups work.
--
-- The steps from 7 on run under load. They alter no table that writers use, and keep the signature
-- of every function that a call in flight may still reach.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (7, false);

CREATE OR REPLACE FUNCTION epoch_guard.intended_for(object name) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN object IN ('refuse', 'shown', 'require_version', 'protect', 'unprotect', 'scope_sql',
            'table_tree', 'require_admission', 'refuse_change', 'check_statement', 'drop_triggers',
            'protect_again', 'scope_column', 'scope_part', 'scope_number', 'is_exempt', 'override',
            'note_protect', 'note_unprotect') THEN 'everyone'
        WHEN object IN ('admit', 'finish', 'advance', 'record_refusal', 'import_bundles',
            'needs_bundles', 'fences', 'refusals', 'challenge', 'admit_known', 'try_admit',
            'try_advance', 'keep_refusal', 'end_stalled', 'terminate') THEN 'writers'
    END
$$;

-- What lets a role change the guard's tables, and what PostgreSQL gives to PUBLIC by default. An
-- administrator's other grants are harmless: the owner's functions run with their caller's rights.
CREATE OR REPLACE VIEW epoch_guard.excess_privileges AS
    SELECT o.target, a.privilege_type AS privilege,
        CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
    FROM epoch_guard.objects o, aclexplode(o.acl) a
    WHERE a.grantee <> o.owner AND CASE a.privilege_type
        WHEN 'SELECT' THEN false
        WHEN 'EXECUTE' THEN a.grantee = 0
            AND epoch_guard.intended_for(o.name) IS DISTINCT FROM 'everyone'
        ELSE true END;

-- Keeps out a member of pg_write_all_data. Only the table's owner has this grant option.
CREATE FUNCTION epoch_guard.require_owner() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF NOT pg_catalog.has_table_privilege(TG_RELID, 'TRUNCATE WITH GRANT OPTION') THEN
        RAISE insufficient_privilege
            USING MESSAGE = 'only the guard''s own functions change its tables';
    END IF;
    RETURN NEW;
END $$;

CREATE OR REPLACE PROCEDURE epoch_guard.set_privileges()
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    command text;
BEGIN
    FOR command IN
        SELECT 'GRANT USAGE ON SCHEMA epoch_guard TO PUBLIC'
        WHERE NOT has_schema_privilege('public', 'epoch_guard'::regnamespace, 'USAGE')
        UNION ALL
        SELECT format('REVOKE %s ON %s FROM %s CASCADE', privilege, target, grantee)
        FROM epoch_guard.excess_privileges
        UNION ALL
        SELECT format('GRANT %s ON %s TO PUBLIC', privilege, target)
        FROM epoch_guard.objects WHERE epoch_guard.intended_for(name) = 'everyone'
        UNION ALL
        SELECT format('CREATE TRIGGER require_owner BEFORE INSERT OR UPDATE OR DELETE ON %s
            EXECUTE FUNCTION epoch_guard.require_owner()', oid::regclass) FROM pg_class c
        WHERE relnamespace = 'epoch_guard'::regnamespace AND relkind = 'r' AND NOT relrowsecurity
            AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgname = 'require_owner')
    LOOP
        EXECUTE command;
    END LOOP;
END $$;

-- Lets today's writers call the functions that a step has added for them.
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

-- pg_dump refuses a table with row security. This replaces it with require_owner(), on each table
-- that it can lock, and returns whether none is left. Writers lock the tables in any order, so it
-- never waits while it holds one. Under load, call it again in a new transaction.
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

CALL epoch_guard.set_privileges();
COMMIT;
