-- Protected tables: the triggers that keep a writer from skipping admit().
--
-- Invariant: a protected row changes only in a transaction that has admitted the row's scope, or is
-- exempt (overrides.sql). The scope is computed from the row (templates.sql). If it came from the
-- caller, any valid certificate would allow a change of every row. Only a table's inserters can add
-- a row without an admission (inserters.sql).
--
-- A protected table has four triggers:
--   epoch_protect_insert, _update, _delete   for each row: require_admission(), or require_inserter()
--   epoch_protect                            for each statement: refuse_change()
-- A partitioned table also has epoch_protect_first_row: see note_first_row().
--
-- Everyone may call protect() and unprotect(). They run with the caller's rights, so PostgreSQL
-- itself demands that the caller owns the table.

-- Protects a table: from now on, a row changes only in a transaction that has admitted the row's scope.
-- The table's owner calls this, and calls it again to change the template or the inserters. With the same
-- arguments, it adds only what is missing, such as a new partition's statement trigger, and locks no other
-- table. arrivals.sql deals with the rows that the table already has.
CREATE FUNCTION epoch_guard.protect(target regclass, template text, inserters text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    checked CONSTANT text[] := epoch_guard.checked_inserters(inserters);
    renewed CONSTANT oid[] := ARRAY(
        SELECT member FROM epoch_guard.table_tree(target) member WHERE epoch_guard.is_enforced(member));
BEGIN
    -- Examine the old triggers before replacing them, because they may have come with a restored dump.
    PERFORM epoch_guard.note_tables();
    PERFORM epoch_guard.set_triggers(target, template, checked);
    PERFORM epoch_guard.note_tables(renewed);
END $$;

-- Protects a table that has no inserters. If it has some, the caller may want to keep them or to remove
-- them, so this refuses.
CREATE FUNCTION epoch_guard.protect(target regclass, template text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'inserters',
        format('the table %s has inserters, and this call does not say whether they stay', tgrelid::regclass),
        format('add inserters => %L to keep them, or inserters => ''{}'' to remove them', inserters))
    FROM pg_trigger, epoch_guard.inserters_of(oid) inserters
    WHERE tgrelid IN (SELECT epoch_guard.table_tree(target)) AND tgname = 'epoch_protect_insert'
        AND (tgparentid = 0 OR tgrelid = target) AND inserters <> '{}';
    PERFORM epoch_guard.protect(target, template, '{}');
END $$;

-- Lets the table accept writes without a certificate again. The fences stay.
CREATE FUNCTION epoch_guard.unprotect(target regclass) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.drop_triggers(target);
    SELECT epoch_guard.note_unprotect(target);
$$;

-- Gives each table of table_tree() the four triggers. DROP TRIGGER waits even for readers, so the
-- existing triggers are replaced only if one of them differs.
CREATE FUNCTION epoch_guard.set_triggers(target regclass, template text, inserters text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    prefix CONSTANT text := coalesce(substring(template FROM '^([^{}]*)[{]'), '');
    old_rest text;
    new_rest text;
    member record;
    event record;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class WHERE oid = target AND relkind IN ('r', 'p')
        AND relnamespace <> 'epoch_guard'::regnamespace) THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'table',
            format('%s is not a table that can be protected', target),
            'name an ordinary or partitioned table; for a view, name the table under it');
    ELSIF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = target AND tgparentid <> 0
        AND tgfoid = 'epoch_guard.refuse_change'::regproc AND epoch_guard.given_template(oid) <> template) THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'template',
            format('the partition %s has the template of its parent', target), 'call protect() for the parent');
    ELSIF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = target AND tgparentid <> 0
        AND tgname = 'epoch_protect_insert' AND epoch_guard.inserters_of(oid) <> inserters) THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'inserters',
            format('the partition %s has the inserters of its parent', target), 'call protect() for the parent');
    END IF;
    -- Validate the whole template first, so that an error quotes it as it was given.
    PERFORM epoch_guard.scope_sql(target, template, 'OLD');
    old_rest := epoch_guard.scope_sql(target, substr(template, length(prefix) + 1), 'OLD');
    new_rest := epoch_guard.scope_sql(target, substr(template, length(prefix) + 1), 'NEW');
    -- The triggers differ if they are those of version 6, if a row trigger is missing, if a partition was
    -- protected by itself, if the inserters are others, or if the template is another, as given or as
    -- enforced after a column's rename.
    IF EXISTS (
        SELECT FROM pg_trigger t JOIN pg_class c ON c.oid = tgrelid
        WHERE tgrelid IN (SELECT epoch_guard.table_tree(target)) AND tgfoid = 'epoch_guard.refuse_change'::regproc
        AND CASE
            WHEN tgname = 'epoch_protect_truncate' THEN true
            WHEN 3 <> (SELECT count(*) FROM pg_trigger
                WHERE tgrelid = t.tgrelid AND tgname ~ '^epoch_protect_(insert|update|delete)$') THEN true
            -- Only the insert trigger, of tgtype 5, shows the template.
            WHEN tgtype <> 5 THEN false
            WHEN relispartition AND tgrelid <> target THEN tgparentid = 0
            WHEN epoch_guard.inserters_of(t.oid) <> inserters THEN true
            WHEN epoch_guard.given_template(t.oid) IS DISTINCT FROM template THEN true
            ELSE epoch_guard.scope_sql(target, epoch_guard.enforced_template(t.oid), 'NEW')
                <> epoch_guard.scope_sql(target, template, 'NEW') END
    ) THEN
        PERFORM epoch_guard.drop_triggers(target);
    END IF;
    FOR member IN
        SELECT oid::regclass AS name, relispartition AND oid <> target OR EXISTS (SELECT FROM pg_trigger
            WHERE (tgrelid, tgfoid) = (c.oid, 'epoch_guard.refuse_change'::regproc)) AS has_row_triggers
        FROM pg_class c WHERE oid IN (SELECT epoch_guard.table_tree(target))
            AND NOT EXISTS (SELECT FROM pg_trigger
                WHERE (tgrelid, tgfoid, tgnargs) = (c.oid, 'epoch_guard.refuse_change'::regproc, 1))
        ORDER BY oid <> target, oid
    LOOP
        EXECUTE format('CREATE TRIGGER epoch_protect AFTER INSERT OR UPDATE OR DELETE OR TRUNCATE
            ON %s EXECUTE FUNCTION epoch_guard.refuse_change(%L)', member.name, template);
        CONTINUE WHEN member.has_row_triggers;
        -- The row triggers are AFTER triggers, so that they see the effects of other triggers and of
        -- generated columns.
        FOR event IN SELECT * FROM (VALUES
            ('insert', new_rest, new_rest), ('update', old_rest, new_rest), ('delete', old_rest, old_rest)
        ) events (name, rest, new_rest) LOOP
            EXECUTE format('CREATE TRIGGER epoch_protect_%1$s AFTER %1$s ON %2$s FOR EACH ROW
                WHEN (%3$s) EXECUTE FUNCTION epoch_guard.refuse_change()', event.name, member.name,
                CASE WHEN event.name = 'insert' AND inserters <> '{}'
                    THEN format('epoch_guard.require_inserter(%L, %L, %s)', inserters, prefix, event.rest)
                    ELSE format('epoch_guard.require_admission(%L, %s, %s, %L)',
                        prefix, event.rest, event.new_rest, member.name) END);
        END LOOP;
    END LOOP;
    IF (SELECT relkind FROM pg_class WHERE oid = target) = 'p'
        AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = target AND tgname = 'epoch_protect_first_row') THEN
        EXECUTE format('CREATE TRIGGER epoch_protect_first_row BEFORE INSERT ON %s FOR EACH ROW
            EXECUTE FUNCTION epoch_guard.note_first_row()', target);
    END IF;
    -- Use ENABLE ALWAYS, because session_replication_role = replica switches off ordinary triggers.
    FOR member IN SELECT tgname, tgrelid::regclass AS name FROM pg_trigger
        WHERE tgrelid IN (SELECT epoch_guard.table_tree(target))
            AND tgfoid = 'epoch_guard.refuse_change'::regproc AND tgenabled <> 'A'
    LOOP
        EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', member.name, member.tgname);
    END LOOP;
    PERFORM epoch_guard.note_protect(name) FROM epoch_guard.table_tree(target) name;
END $$;

CREATE FUNCTION epoch_guard.drop_triggers(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    command text;
BEGIN
    -- The event trigger would invalidate every cached certificate, although the caller goes on to protect
    -- the table again, or to end its name.
    PERFORM set_config('epochd.drops_triggers', 'on', true);
    FOR command IN
        -- Skip a partition's copy of a trigger, which is dropped with the original.
        SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger
        WHERE tgrelid IN (SELECT epoch_guard.table_tree(target)) AND tgparentid = 0
            AND tgfoid IN ('epoch_guard.refuse_change'::regproc, 'epoch_guard.note_first_row'::regproc)
        -- Drop the trigger epoch_protect_update last, when the table is already locked. refuse_change()
        -- also locks the table first and that trigger second, so it cannot deadlock with this function.
        ORDER BY tgname
    LOOP
        EXECUTE command;
    END LOOP;
    PERFORM set_config('epochd.drops_triggers', '', true);
END $$;

-- The table, its partitions and the tables that inherit from it.
CREATE FUNCTION epoch_guard.table_tree(root regclass) RETURNS SETOF regclass
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE tree (member) AS (
        SELECT root::oid UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = member
    )
    SELECT member::regclass FROM tree
$$;

-- The scopes that this transaction has admitted. The transaction id alone is not enough, because a
-- restored database reuses ids. So this transaction must also have written the row: age(xmin) <= 0.
CREATE VIEW epoch_guard.admitted AS
    SELECT scope, ctid AS place FROM epoch_guard.fence WHERE admitted_by = pg_current_xact_id() AND age(xmin) <= 0;

-- Refuses a change unless this transaction has admitted the row's scope, both the old and the new one.
-- This function is the WHEN condition of the row triggers. It never returns true, so no trigger event
-- is queued, however many rows a statement changes.
--
-- The scopes are `prefix || rest` and `prefix || new_rest`. The prefix is passed once, because
-- PostgreSQL parses the condition for each statement, and a shorter condition costs less. `target` is
-- unused, but existing triggers pass it. Every name is schema-qualified, because no search_path is set.
CREATE FUNCTION epoch_guard.require_admission(prefix text, rest text, new_rest text, target regclass)
RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER SET enable_seqscan = off AS $$
DECLARE
    ignored pg_catalog.text;
BEGIN
    -- The two settings only say where to look first.
    IF (pg_catalog.current_setting('epochd.override_batches', true) OPERATOR(pg_catalog.<>) ''
        AND new_rest OPERATOR(pg_catalog.=) rest) IS TRUE AND epoch_guard.is_overriding() THEN
        ignored := epoch_guard.override_scope(prefix OPERATOR(pg_catalog.||) rest);
        RETURN false;
    ELSIF pg_catalog.current_setting('epochd.new_fence', true) OPERATOR(pg_catalog.<>) '' THEN
        -- No index serves texteq(), so this query reads only the row: see may_have_fence().
        PERFORM FROM epoch_guard.admitted a
        WHERE a.place OPERATOR(pg_catalog.=) pg_catalog.current_setting('epochd.new_fence')::pg_catalog.tid
            AND pg_catalog.texteq(a.scope, prefix OPERATOR(pg_catalog.||) rest);
    END IF;
    IF NOT FOUND THEN
        PERFORM FROM epoch_guard.admitted a WHERE a.scope OPERATOR(pg_catalog.=) (prefix OPERATOR(pg_catalog.||) rest);
    END IF;
    IF (FOUND AND new_rest OPERATOR(pg_catalog.=) rest) IS NOT TRUE THEN
        IF NOT FOUND THEN
            PERFORM epoch_guard.require_exemption(prefix OPERATOR(pg_catalog.||) rest);
        END IF;
        IF (new_rest OPERATOR(pg_catalog.=) rest OR coalesce(rest, new_rest) IS NULL) IS NOT TRUE THEN
            RETURN epoch_guard.require_admission(prefix, new_rest, new_rest, target);
        END IF;
    END IF;
    RETURN false;
END $$;

-- Refuses a change of a row whose scope this transaction has not admitted, unless it is exempt.
CREATE FUNCTION epoch_guard.require_exemption(scope text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT epoch_guard.is_exempt(scope) THEN
        PERFORM epoch_guard.refuse('PERMISSION_DENIED', 'not_admitted',
            CASE WHEN scope IS NULL THEN 'the row has no scope, because a column of it is NULL'
                ELSE format('this transaction has not admitted the row''s scope %s',
                    epoch_guard.shown(scope)) END,
            'acquire exactly this scope, and admit it first in the same transaction; '
                || 'after a replay, skip the write; in a migration, call override() first in the same transaction',
            jsonb_build_object('operation', 'write', 'scope', left(scope, 512)));
    END IF;
END $$;

-- The statement trigger of a protected table. It ends an override's batch, and refuses TRUNCATE. It also
-- refuses every write if the table has lost its row triggers. That happens when a column of the template
-- is dropped. This trigger survives then, because it names no column.
--
-- pg_get_object_address() fails if the row trigger is gone, even if the transaction's snapshot still
-- shows it. But it also fails for a writer that reaches the table through a view and lacks USAGE on the
-- table's schema. So after a failure, check_statement() decides whether to refuse the write. Every name
-- is schema-qualified, because no search_path is set.
CREATE FUNCTION epoch_guard.refuse_change() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF pg_catalog.current_setting('epochd.override_batches', true) OPERATOR(pg_catalog.<>) '' THEN
        PERFORM epoch_guard.record_batch(true);
    END IF;
    BEGIN
        IF TG_OP OPERATOR(pg_catalog.<>) 'TRUNCATE' AND (pg_catalog.pg_get_object_address('trigger',
            ARRAY[TG_TABLE_SCHEMA, TG_TABLE_NAME, 'epoch_protect_update']::pg_catalog.text[], '{}')).objid IS NOT NULL
        THEN
            RETURN NEW;
        END IF;
    EXCEPTION WHEN undefined_object OR insufficient_privilege THEN
        NULL;
    END;
    PERFORM epoch_guard.check_statement(TG_OP, TG_RELID, TG_ARGV[0]);
    RETURN NEW;
END $$;

-- Refuses a TRUNCATE, or a write to a table without row triggers. The template is empty if close_table()
-- has added the statement trigger to such a table.
CREATE FUNCTION epoch_guard.check_statement(operation text, target regclass, template text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF operation <> 'TRUNCATE'
        AND EXISTS (SELECT FROM pg_trigger WHERE tgrelid = target AND tgname = 'epoch_protect_update'
            AND pg_get_triggerdef(oid) IS NOT NULL)
        OR epoch_guard.is_exempt(NULL) THEN
        RETURN;
    ELSIF operation = 'TRUNCATE' THEN
        -- TRUNCATE also removes rows that its snapshot cannot see, so no admission can cover it.
        PERFORM epoch_guard.refuse('PERMISSION_DENIED', 'not_admitted',
            format('TRUNCATE is not allowed on the protected table %s', target),
            'admit the rows'' scopes and DELETE them, or call override() first',
            '{"operation": "write"}');
    ELSIF template = '' THEN
        PERFORM epoch_guard.refuse('NOT_READY', 'unprotected',
            format('the table %s has taken the name of a protected table, and has no scope template yet', target),
            'have the table''s owner call protect() for it, or unprotect() (upgrade step "Protect a table '
                || 'that replaces another" in the changelog of 0.3.0)');
    END IF;
    PERFORM epoch_guard.refuse('NOT_READY', 'unprotected',
        format('the table %s has lost the triggers for its scope template %s: one of those columns '
            || 'was dropped, or it was detached as a partition', target, epoch_guard.shown(template)),
        'have the table''s owner call protect() with a new template, or unprotect()');
END $$;

-- Lists the insert trigger of each protected table. The view shows the trigger's oid, which changes
-- when a dump is restored, and its xmin, which changes with DISABLE or ENABLE. The lookup uses
-- pg_depend, because pg_trigger has no index on the function. tgtype 5 means AFTER INSERT FOR EACH ROW.
CREATE VIEW epoch_guard.insert_triggers AS
    SELECT t.tgrelid AS target, t.oid AS trigger, t.xmin AS written_by
    FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_trigger t ON t.oid = d.objid
    WHERE d.refclassid = 'pg_catalog.pg_proc'::regclass
        AND d.refobjid = 'epoch_guard.refuse_change'::regproc
        AND d.classid = 'pg_catalog.pg_trigger'::regclass AND t.tgtype = 5;

-- Whether all three row triggers fire in an ordinary session.
CREATE FUNCTION epoch_guard.is_enforced(target regclass) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(*) >= 3 FROM pg_trigger WHERE tgrelid = $1
        AND tgfoid = 'epoch_guard.refuse_change'::regproc AND tgnargs = 0 AND tgenabled IN ('A', 'O')
$$;
