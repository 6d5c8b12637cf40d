-- The privileges on the guard's functions, tables and views.
--
-- Invariant: only the guard's owner changes the guard's tables. Other roles reach them through the
-- SECURITY DEFINER functions that README.md lists. A writer that could update `fence` would admit
-- itself.
--
-- PostgreSQL lets PUBLIC call each new function, and ALTER DEFAULT PRIVILEGES can grant access to each
-- new table. So every step calls set_privileges() before its commit.

-- Returns who may use an object besides the owner: 'everyone', or 'writers' (the roles given to
-- allow()). An object that neither this function nor allow_gateway() names is for the owner alone.
CREATE FUNCTION epoch_guard.intended_for(object name) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN object IN ('refuse', 'shown', 'require_version', 'protect', 'unprotect', 'scope_sql',
            'table_tree', 'require_admission', 'refuse_change', 'check_statement', 'drop_triggers',
            'protect_again', 'scope_column', 'scope_part', 'scope_number', 'is_exempt', 'override',
            'note_protect', 'note_unprotect', 'note_tables', 'create_triggers', 'is_enforced',
            'given_template', 'enforced_template') THEN 'everyone'
        WHEN object IN ('admit', 'finish', 'advance', 'record_refusal', 'import_bundles',
            'needs_bundles', 'fences', 'refusals', 'challenge', 'admit_known', 'try_admit',
            'try_advance', 'keep_refusal', 'end_stalled', 'terminate', 'is_verified',
            'admit_at_once', 'advance_at_once') THEN 'writers'
    END
$$;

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

-- Makes the role a writer that may also use the ledger.
CREATE FUNCTION epoch_guard.allow_gateway(gateway regrole) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM epoch_guard.allow(gateway);
    EXECUTE format('GRANT SELECT ON epoch_guard.calls TO %1$s;
        GRANT EXECUTE ON FUNCTION epoch_guard.confirm_grant, epoch_guard.try_begin_call,
            epoch_guard.begin_call, epoch_guard.renew_call, epoch_guard.finish_call,
            epoch_guard.resend_call, epoch_guard.probe_ledger, epoch_guard.fail_call,
            epoch_guard.fail_intent, epoch_guard.reopen_intent, epoch_guard.ended_intents,
            epoch_guard.intent_past TO %1$s', gateway);
END $$;

-- Lists every object of the schema, with its name in GRANT's syntax and the privilege that its users
-- need.
CREATE VIEW epoch_guard.objects AS
    SELECT proname AS name, 'ROUTINE ' || oid::regprocedure AS target, 'EXECUTE' AS privilege,
        proowner AS owner, coalesce(proacl, acldefault('f', proowner)) AS acl
    FROM pg_catalog.pg_proc WHERE pronamespace = 'epoch_guard'::regnamespace
    UNION ALL
    SELECT relname, 'TABLE ' || oid::regclass, 'SELECT', relowner, relacl
    FROM pg_catalog.pg_class
    WHERE relnamespace = 'epoch_guard'::regnamespace AND relkind IN ('r', 'v', 'S');

-- The login roles that may call admit(). Superusers are left out, because no privilege restricts them.
CREATE VIEW epoch_guard.writers AS
    SELECT oid::regrole AS role FROM pg_catalog.pg_roles
    WHERE rolcanlogin AND NOT rolsuper AND EXISTS (
        SELECT FROM epoch_guard.objects o, aclexplode(o.acl) a
        WHERE o.name = 'admit' AND a.grantee NOT IN (0, o.owner)
            AND pg_has_role(pg_roles.oid, a.grantee, 'MEMBER'));

-- Lists the privileges that set_privileges() revokes: any privilege that lets a role change the guard's
-- tables, and PUBLIC's default right to call functions. If an administrator has granted other
-- privileges, they are not revoked. They are harmless, because the functions meant for the owner alone
-- run with their caller's rights.
CREATE VIEW epoch_guard.excess_privileges AS
    SELECT o.target, a.privilege_type AS privilege,
        CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
    FROM epoch_guard.objects o, aclexplode(o.acl) a
    WHERE a.grantee <> o.owner AND CASE a.privilege_type
        WHEN 'SELECT' THEN false
        WHEN 'EXECUTE' THEN a.grantee = 0
            AND epoch_guard.intended_for(o.name) IS DISTINCT FROM 'everyone'
        ELSE true END;

-- Revokes the excess privileges, grants PUBLIC the objects meant for everyone, and gives each of the
-- guard's tables the trigger require_owner. `epochctl guard install` calls it on every run.
CREATE PROCEDURE epoch_guard.set_privileges()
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

-- Refuses changes to the guard's tables by any role but their owner, even by a member of
-- pg_write_all_data. The owner is recognised by the privilege TRUNCATE WITH GRANT OPTION, which no
-- other role has.
CREATE FUNCTION epoch_guard.require_owner() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF NOT pg_catalog.has_table_privilege(TG_RELID, 'TRUNCATE WITH GRANT OPTION') THEN
        RAISE insufficient_privilege
            USING MESSAGE = 'only the guard''s own functions change its tables';
    END IF;
    RETURN NEW;
END $$;
