-- The privileges on the guard's functions, tables and views.
--
-- Invariant: only the guard's owner changes the guard's tables. Other roles reach them through the
-- SECURITY DEFINER functions that README.md lists. A writer that could update `fence` would admit
-- itself.
--
-- PostgreSQL lets PUBLIC call each new function, and ALTER DEFAULT PRIVILEGES can grant access to each
-- new table. So main.sql ends with set_privileges().

-- Returns who may use an object besides the owner: 'everyone', 'writers' (the roles given to allow()),
-- or 'gateways'. Any other object is for the owner alone.
CREATE FUNCTION epoch_guard.intended_for(object name) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN object IN ('refuse', 'shown', 'require_version', 'protect', 'unprotect', 'scope_sql',
            'table_tree', 'require_admission', 'refuse_change', 'check_statement', 'drop_triggers',
            'protect_again', 'scope_column', 'scope_part', 'scope_number', 'is_exempt', 'override',
            'note_protect', 'note_unprotect', 'note_tables', 'set_triggers', 'is_enforced',
            'given_template', 'enforced_template', 'note_first_row', 'record_batch', 'close_table',
            'has_protected_name', 'note_open_tables', 'require_inserter', 'can_admit', 'inserter_problem',
            'checked_inserters', 'inserters_of') THEN 'everyone'
        WHEN object IN ('admit', 'finish', 'advance', 'record_refusal', 'import_bundles',
            'needs_bundles', 'fences', 'refusals', 'challenge', 'admit_known', 'try_admit',
            'try_advance', 'keep_refusal', 'end_stalled', 'terminate', 'is_verified',
            'admit_at_once', 'advance_at_once') THEN 'writers'
        WHEN object IN ('calls', 'confirm_grant', 'try_begin_call', 'begin_call', 'renew_call', 'finish_call',
            'resend_call', 'probe_ledger', 'fail_call', 'fail_intent', 'reopen_intent', 'ended_intents',
            'intent_past') THEN 'gateways'
    END
$$;

-- Grants a role what it lacks of the objects that are intended for `users`. A GRANT
-- that changes nothing would still invalidate every session's plans, and fill an audit log.
CREATE FUNCTION epoch_guard.grant_missing(role text, VARIADIC users text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    command text;
BEGIN
    FOR command IN
        SELECT format('GRANT %s ON %s TO %s', privilege, target, role)
        FROM epoch_guard.objects o WHERE epoch_guard.intended_for(name) = ANY (users) AND NOT EXISTS (
            SELECT FROM aclexplode(acl) WHERE privilege_type = o.privilege
                AND CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END = role)
    LOOP
        EXECUTE command;
    END LOOP;
END $$;

-- Lets a role admit writes, and read fences and refusals.
CREATE FUNCTION epoch_guard.allow(writer regrole) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.grant_missing(writer::text, 'writers')
$$;

-- Makes the role a writer that may also use the ledger.
CREATE FUNCTION epoch_guard.allow_gateway(gateway regrole) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.grant_missing(gateway::text, 'writers', 'gateways')
$$;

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
        SELECT format('CREATE TRIGGER require_owner BEFORE INSERT OR UPDATE OR DELETE ON %s
            EXECUTE FUNCTION epoch_guard.require_owner()', oid::regclass) FROM pg_class c
        WHERE relnamespace = 'epoch_guard'::regnamespace AND relkind = 'r' AND NOT relrowsecurity
            AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgname = 'require_owner')
    LOOP
        EXECUTE command;
    END LOOP;
    PERFORM epoch_guard.grant_missing('PUBLIC', 'everyone');
END $$;

-- Refuses changes to the guard's tables by any role but their owner, even by a member of
-- pg_write_all_data. The owner is recognised by the privilege TRUNCATE WITH GRANT OPTION, which no
-- other role has. Without a fixed search_path, each change of the callers' path would plan this anew, and
-- keep that memory until the commit.
CREATE FUNCTION epoch_guard.require_owner() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT pg_catalog.has_table_privilege(TG_RELID, 'TRUNCATE WITH GRANT OPTION') THEN
        RAISE insufficient_privilege
            USING MESSAGE = 'only the guard''s own functions change its tables';
    END IF;
    RETURN NEW;
END $$;
