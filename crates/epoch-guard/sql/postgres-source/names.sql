-- Keeps a table protected when another table takes its name, or joins it as a partition or an heir.
-- Triggers belong to a table and not to its name, so a swap by renaming would otherwise shed them.
--
-- Invariant: while a table has a protected name and takes writes without an admission, admit() refuses
-- everyone. If the guard has its event trigger, that trigger closes such a table in the statement that
-- gives it the name. The table then refuses writes by itself, and other tables go on.
--
-- The check costs each admission a lookup for each name. With the event trigger, known certificates skip
-- it: a statement that leaves a table open empties the cache, and pass_fence() caches nothing meanwhile.

-- The names under which tables were protected. Only unprotect() ends a name. `target` is the table that
-- had the name when the guard last looked, or NULL. Like `seen_trigger`, this table has no key.
CREATE TABLE epoch_guard.protected_name (name text COLLATE "C" NOT NULL, target oid);
CREATE INDEX ON epoch_guard.protected_name (name);
ALTER TABLE epoch_guard.protected_name REPLICA IDENTITY FULL;

-- Records the protected tables' current names, and keeps their former ones. This ends the status's warning
-- of a rename, so only `epochctl guard install` calls it, and no writer.
CREATE FUNCTION epoch_guard.note_names() RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH former AS (
        DELETE FROM epoch_guard.protected_name WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM epoch_guard.protected_name WHERE target::regclass::text <> name FOR UPDATE SKIP LOCKED))
        RETURNING name)
    INSERT INTO epoch_guard.protected_name SELECT name, NULL FROM former
    UNION SELECT target::regclass::text, target FROM epoch_guard.insert_triggers JOIN pg_class c ON c.oid = target
    WHERE NOT relispartition AND relpersistence <> 't' EXCEPT TABLE epoch_guard.protected_name
$$;

-- Records the current names of those tables that are protected. With a `target`, the status would warn
-- when the old table of a finished swap is dropped.
CREATE FUNCTION epoch_guard.note_renames(tables oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    renamed regclass;
BEGIN
    FOR renamed IN
        SELECT oid FROM pg_class c WHERE oid = ANY (tables) AND NOT relispartition AND relpersistence <> 't'
            AND (SELECT name FROM epoch_guard.protected_name
                WHERE name = c.oid::regclass::text COLLATE "C" LIMIT 1) IS NULL
    LOOP
        IF epoch_guard.is_enforced(renamed) THEN
            INSERT INTO epoch_guard.protected_name VALUES (renamed::text, NULL);
        END IF;
    END LOOP;
END $$;

-- Whether a view or a foreign table may pass writes on to an unprotected table. The catalogue does not say
-- which of a view's tables gets them, so each counts. pg_relation_is_updatable() comes last, because it
-- takes locks.
CREATE FUNCTION epoch_guard.leads_to_open_table(relation oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF NOT EXISTS (
        WITH RECURSIVE reached (member) AS (
            SELECT relation
            UNION
            SELECT refobjid FROM reached JOIN pg_class v ON v.oid = member AND relkind = 'v'
                JOIN pg_rewrite r ON ev_class = member
                JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND objid = r.oid
            WHERE refclassid = 'pg_class'::regclass)
        SELECT FROM reached JOIN pg_class c ON c.oid = member
        WHERE relkind IN ('r', 'p', 'f') AND NOT epoch_guard.is_enforced(member)
    ) THEN
        RETURN false;
    END IF;
    RETURN (SELECT CASE relkind WHEN 'f' THEN true ELSE pg_relation_is_updatable(oid, true) <> 0 END
        FROM pg_class WHERE oid = relation);
END $$;

-- The protected names whose tables take writes without an admission. A table does not if its three row
-- triggers fire, or if it has lost them and its statement trigger fires: see refuse_change().
--
-- The subqueries and the condition on `name` keep this view's plan on indexes.
-- to_regclass() would be shorter, but it needs a privilege on the table's schema.
CREATE VIEW epoch_guard.open_tables AS
    SELECT name FROM epoch_guard.protected_name WHERE name > '' AND (
        SELECT CASE WHEN relkind IN ('v', 'f') THEN epoch_guard.leads_to_open_table(c.oid) ELSE (
            SELECT count(*) FILTER (WHERE tgenabled IN ('A', 'O') AND tgnargs = 0) < 3
                AND (bool_or(tgenabled IN ('A', 'O') AND tgnargs = 1)
                    AND bool_and(tgname <> 'epoch_protect_update')) IS NOT TRUE
            FROM pg_catalog.pg_trigger WHERE tgrelid = c.oid AND tgfoid = 'epoch_guard.refuse_change'::regproc) END
        FROM pg_catalog.pg_class c WHERE relname = (parse_ident(name))[2]::name
            AND relnamespace = to_regnamespace(quote_ident((parse_ident(name))[1])) AND relkind IN ('r', 'p', 'v', 'f'));

-- A function keeps the view's plan out of the statement of admit_known(), which would set it up each time.
CREATE FUNCTION epoch_guard.has_open_tables() RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN EXISTS (TABLE epoch_guard.open_tables);
END $$;

-- Refuses an admission while a table is in `open_tables`.
CREATE FUNCTION epoch_guard.require_closed_tables(scope text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM epoch_guard.refuse('NOT_READY', 'unprotected',
        format('%s has a protected name, but takes writes without a certificate: its triggers are missing or '
            || 'disabled, or it is a foreign table, or a view of an unprotected table', name),
        'have the table''s owner call protect() for it, or unprotect() (upgrade step "Protect a table '
            || 'that replaces another" in the changelog of 0.3.0)',
        jsonb_build_object('operation', 'write', 'scope', scope))
    FROM epoch_guard.open_tables;
END $$;

-- Records the names of the `changed` tables, and invalidates the cached certificates if a table is open.
CREATE FUNCTION epoch_guard.note_open_tables(changed oid[]) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT epoch_guard.note_renames(changed);
    UPDATE epoch_guard.config SET generation = generation + 1 WHERE single AND epoch_guard.has_open_tables()
$$;

CREATE FUNCTION epoch_guard.has_protected_name(target regclass) RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM epoch_guard.protected_name WHERE name = $1::text COLLATE "C")
$$;

-- The event trigger. It runs with the rights of the role that has changed the tables, because only a
-- table's owner can give it triggers.
CREATE FUNCTION epoch_guard.after_ddl() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    changed oid[];
BEGIN
    -- Writers may create temporary tables all the time, and those have no protected name.
    IF current_setting('epochd.drops_triggers', true) = 'on'
        OR (SELECT bool_and(schema_name IS NOT DISTINCT FROM 'pg_temp') FROM pg_event_trigger_ddl_commands()) THEN
        RETURN;
    END IF;
    -- A dump that is being restored has these two settings off. It loads a table's rows before it creates
    -- the triggers, and would lose those rows if the table were closed.
    IF current_setting('check_function_bodies') = 'on' OR current_setting('row_security') = 'on' THEN
        changed := ARRAY(
            SELECT objid FROM pg_event_trigger_ddl_commands() WHERE classid = 'pg_class'::regclass
            UNION
            SELECT unnest(ARRAY(SELECT oid FROM pg_class WHERE relnamespace = objid))
            FROM pg_event_trigger_ddl_commands() WHERE classid = 'pg_namespace'::regclass);
        PERFORM epoch_guard.close_table(oid) FROM pg_class
        WHERE oid = ANY (changed) AND relkind IN ('r', 'p') AND relpersistence <> 't';
    END IF;
    PERFORM epoch_guard.note_open_tables(changed);
END $$;

-- Adds the triggers that a new or altered table needs:
--   - An heir of a protected table gets that table's template and inserters.
--   - A partition has copies of the row triggers, and gets the statement trigger, which refuses TRUNCATE.
--   - A table that has taken a protected name gets only the statement trigger, which then refuses every
--     write. Its columns may differ from those of the former table, so its owner must give the template.
CREATE FUNCTION epoch_guard.close_table(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    refuse_change CONSTANT oid := 'epoch_guard.refuse_change'::regproc;
    parents CONSTANT oid[] := ARRAY(SELECT inhparent FROM pg_inherits WHERE inhrelid = target);
    inherited oid;
    members regclass[];
    member regclass;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = target AND tgfoid = refuse_change) THEN
        inherited := (SELECT min(oid) FROM pg_trigger WHERE tgrelid = ANY (parents) AND tgfoid = refuse_change
            AND tgtype = 5);
        IF inherited IS NOT NULL THEN
            PERFORM epoch_guard.set_triggers(
                target, epoch_guard.enforced_template(inherited), epoch_guard.inserters_of(inherited));
            RETURN;
        ELSIF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = ANY (parents) AND tgfoid = refuse_change)
            AND NOT epoch_guard.has_protected_name(target) THEN
            RETURN;
        END IF;
    END IF;
    members := ARRAY(
        SELECT oid FROM pg_class c WHERE oid = ANY (ARRAY(SELECT epoch_guard.table_tree(target)::oid))
            AND relkind IN ('r', 'p') AND relpersistence <> 't' AND pg_has_role(relowner, 'USAGE')
            AND has_schema_privilege(relnamespace, 'USAGE')
            AND NOT EXISTS (SELECT FROM pg_trigger
                WHERE tgrelid = c.oid AND tgname IN ('epoch_protect', 'epoch_protect_truncate')));
    FOREACH member IN ARRAY members LOOP
        EXECUTE format('CREATE TRIGGER epoch_protect AFTER INSERT OR UPDATE OR DELETE OR TRUNCATE
            ON %s EXECUTE FUNCTION epoch_guard.refuse_change(%L)', member, (
                SELECT coalesce(min(epoch_guard.given_template(oid)), '') FROM pg_trigger
                WHERE tgrelid = member AND tgfoid = refuse_change AND tgtype = 5));
    END LOOP;
    -- Each ALTER TABLE fires the event trigger again, which by now finds nothing to do.
    FOREACH member IN ARRAY members LOOP
        EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER epoch_protect', member);
    END LOOP;
END $$;

-- Has a row if the event trigger fires. The condition on the name lets the plan use an index.
CREATE VIEW epoch_guard.event_trigger AS
    SELECT evtname FROM pg_catalog.pg_event_trigger
    WHERE evtname > '' AND evtfoid = 'epoch_guard.after_ddl'::regproc AND evtenabled IN ('A', 'O');

-- The logins that can replace the event trigger's code, and are no superusers. That code runs with the rights
-- of every role that changes a table, so each of these logins can take a superuser's rights.
CREATE FUNCTION epoch_guard.code_owners() RETURNS name[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT DISTINCT member.rolname FROM pg_roles member, pg_roles owning
        WHERE member.rolcanlogin AND NOT member.rolsuper AND NOT owning.rolsuper AND owning.oid IN (
            SELECT owner FROM epoch_guard.objects
            UNION SELECT nspowner FROM pg_namespace WHERE oid = 'epoch_guard'::regnamespace)
        AND pg_has_role(member.oid, owning.oid, 'MEMBER') ORDER BY 1)
$$;

-- Creates the event trigger, unless it exists. PostgreSQL allows that to superusers, and some managed
-- services to their administrators. Its comment names code_owners(), so that the status notices a change.
--
-- It acts as the role that has logged in. An install gives `is_automatic`, which creates nothing if any other
-- login is among code_owners(). So an install gives no role new rights.
CREATE PROCEDURE epoch_guard.add_event_trigger(is_automatic boolean DEFAULT false)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    owners CONSTANT name[] := epoch_guard.code_owners();
    callers_role CONSTANT text := current_setting('role');
BEGIN
    IF EXISTS (SELECT FROM pg_event_trigger WHERE evtfoid = 'epoch_guard.after_ddl'::regproc)
        OR is_automatic AND session_user <> ANY (owners) THEN
        RETURN;
    END IF;
    PERFORM set_config('role', 'none', true);
    -- ALTER INDEX can rename a table too.
    CREATE EVENT TRIGGER epoch_guard ON ddl_command_end WHEN tag IN ('CREATE TABLE', 'CREATE TABLE AS',
        'SELECT INTO', 'ALTER TABLE', 'ALTER INDEX', 'CREATE SCHEMA', 'ALTER SCHEMA', 'DROP TRIGGER', 'CREATE VIEW',
        'ALTER VIEW', 'CREATE FOREIGN TABLE', 'ALTER FOREIGN TABLE', 'IMPORT FOREIGN SCHEMA')
    EXECUTE FUNCTION epoch_guard.after_ddl();
    ALTER EVENT TRIGGER epoch_guard ENABLE ALWAYS;
    EXECUTE format('COMMENT ON EVENT TRIGGER epoch_guard IS %L', 'Trusts ' || owners::text);
    PERFORM set_config('role', callers_role, true);
    PERFORM epoch_guard.note_open_tables('{}');
-- The name is taken if another guard's schema was renamed.
EXCEPTION WHEN insufficient_privilege OR feature_not_supported OR duplicate_object THEN
    IF NOT is_automatic THEN
        RAISE;
    END IF;
END $$;
