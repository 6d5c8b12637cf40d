-- Step 5: protected tables.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (5, true);

-- Refuses unless this transaction has admitted the row's scope, and its new one if that differs.
-- It is the WHEN condition of the row triggers. It never returns true, so no event is queued,
-- however many rows a statement changes.
CREATE FUNCTION epoch_guard.require_admission(scope text, new_scope text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
#variable_conflict use_variable
BEGIN
    PERFORM FROM epoch_guard.fence f WHERE f.scope = scope
        AND f.admitted_by = pg_current_xact_id() AND f.admitted_in = epoch_guard.database_id();
    IF NOT FOUND THEN
        PERFORM epoch_guard.refuse('PERMISSION_DENIED', 'not_admitted',
            CASE WHEN scope IS NULL THEN 'the row has no scope, because a column of it is NULL'
                ELSE format('this transaction has not admitted the row''s scope %s',
                    epoch_guard.shown(scope)) END,
            'acquire exactly this scope, and admit it first in the same transaction; '
                || 'after a replay, skip the write',
            jsonb_build_object('operation', 'write', 'scope', left(scope, 512)));
    END IF;
    IF new_scope IS DISTINCT FROM scope THEN
        RETURN epoch_guard.require_admission(new_scope, new_scope);
    END IF;
    RETURN false;
END $$;

-- Only TRUNCATE gets here. It also removes rows that its snapshot cannot see, so no admission
-- covers it.
CREATE FUNCTION epoch_guard.refuse_change() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM epoch_guard.refuse('PERMISSION_DENIED', 'not_admitted',
        format('%s is not allowed on the protected table %s', TG_OP, TG_RELID::regclass),
        'admit the rows'' scopes and DELETE them', '{"operation": "write"}');
    RETURN NULL;
END $$;

-- The table, its partitions and the tables that inherit from it.
CREATE FUNCTION epoch_guard.table_tree(root regclass) RETURNS SETOF regclass
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE tree (member) AS (
        SELECT root::oid UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = member
    )
    SELECT member::regclass FROM tree
$$;

-- A template such as reports/{id} as an expression over the row OLD or NEW.
CREATE FUNCTION epoch_guard.scope_sql(target regclass, template text, row_name text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    piece text[];
    terms text[];
    attribute record;
BEGIN
    IF (template ~ '^([^{}]|[{][{]|[}][}]|[{][^{}]+[}])+$') IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'template',
            format('the scope template %s is empty, or its braces do not match',
                epoch_guard.shown(template)),
            'put columns in braces, as in reports/{id}; double a brace to keep it');
    END IF;
    FOR piece IN SELECT regexp_matches(template, '([^{}]+|[{][{]|[}][}])|[{]([^{}]+)[}]', 'g') LOOP
        IF piece[1] IS NOT NULL THEN
            terms := terms || quote_literal(replace(replace(piece[1], '{{', '{'), '}}', '}'));
            CONTINUE;
        END IF;
        SELECT attname, base.oid::regtype AS type, base.typcategory AS category,
            attcollation NOT IN (0, '"default"'::regcollation) AS has_collation
        INTO attribute
        FROM pg_attribute
            JOIN pg_type own ON own.oid = atttypid
            JOIN pg_type base ON base.oid = coalesce(nullif(own.typbasetype, 0), own.oid)
        WHERE attrelid = target AND attnum > 0
            AND attname IN (btrim(piece[2], ' "'), lower(btrim(piece[2])))
        ORDER BY attname = btrim(piece[2], ' "') DESC LIMIT 1;
        IF NOT FOUND THEN
            PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'template',
                format('the table %s has no column %s', target, epoch_guard.shown(piece[2])),
                'correct the scope template');
        ELSIF attribute.type = 'date'::regtype THEN
            terms := terms
                || format('to_char(%s.%I::timestamp, %L)', row_name, attribute.attname, 'YYYY-MM-DD');
        ELSIF attribute.category IN ('S', 'E', 'B')
            OR attribute.type = ANY ('{int2, int4, int8, numeric, uuid}'::regtype[]) THEN
            -- Scopes compare byte by byte, also if the column ignores case.
            terms := terms || format('%s.%I::text%s', row_name, attribute.attname,
                CASE WHEN attribute.has_collation THEN ' COLLATE "C"' END);
        ELSE
            -- With TimeZone or extra_float_digits, a writer could choose the row's scope.
            PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'template',
                format('the column %I has the type %s, whose text can depend on session settings',
                    attribute.attname, attribute.type),
                'use a column of text, integer, numeric, uuid, date, boolean or an enum');
        END IF;
    END LOOP;
    RETURN array_to_string(terms, ' || ');
END $$;

CREATE FUNCTION epoch_guard.unprotect(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    command text;
BEGIN
    FOR command IN
        -- A partition's copy of a trigger goes with the original.
        SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger
        WHERE tgrelid IN (SELECT epoch_guard.table_tree(target)) AND tgparentid = 0
            AND tgfoid = 'epoch_guard.refuse_change'::regproc
    LOOP
        EXECUTE command;
    END LOOP;
END $$;

-- From now on, a row changes only in a transaction that has admitted the row's scope. The table's
-- owner calls it; again to change the template, or after adding a partition.
CREATE FUNCTION epoch_guard.protect(target regclass, template text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    old_scope text;
    new_scope text;
    member record;
    event record;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class WHERE oid = target AND relkind IN ('r', 'p')
        AND relnamespace <> 'epoch_guard'::regnamespace) THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'table',
            format('%s is not a table that can be protected', target),
            'name an ordinary or partitioned table; for a view, name the table under it');
    END IF;
    old_scope := epoch_guard.scope_sql(target, template, 'OLD');
    new_scope := epoch_guard.scope_sql(target, template, 'NEW');
    PERFORM epoch_guard.unprotect(target);
    FOR member IN
        SELECT oid::regclass AS name, relispartition AND oid <> target AS copies_row_triggers
        FROM pg_class WHERE oid IN (SELECT epoch_guard.table_tree(target))
    LOOP
        EXECUTE format('CREATE TRIGGER epoch_protect_truncate BEFORE TRUNCATE ON %s
            EXECUTE FUNCTION epoch_guard.refuse_change(%L)', member.name, template);
        CONTINUE WHEN member.copies_row_triggers;
        -- AFTER, to see the row as other triggers and generated columns have left it.
        FOR event IN SELECT * FROM (VALUES
            ('insert', new_scope, new_scope), ('update', old_scope, new_scope),
            ('delete', old_scope, old_scope)
        ) events (name, scope, new_scope) LOOP
            EXECUTE format('CREATE TRIGGER epoch_protect_%1$s AFTER %1$s ON %2$s FOR EACH ROW
                WHEN (epoch_guard.require_admission(%3$s, %4$s))
                EXECUTE FUNCTION epoch_guard.refuse_change()',
                event.name, member.name, event.scope, event.new_scope);
        END LOOP;
    END LOOP;
    -- session_replication_role = replica switches off ordinary triggers.
    FOR member IN SELECT tgname, tgrelid::regclass AS name FROM pg_trigger
        WHERE tgrelid IN (SELECT epoch_guard.table_tree(target))
            AND tgfoid = 'epoch_guard.refuse_change'::regproc
    LOOP
        EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', member.name, member.tgname);
    END LOOP;
END $$;

CREATE VIEW epoch_guard.protected_tables AS
    SELECT tgrelid::regclass AS name,
        convert_from(substr(tgargs, 1, length(tgargs) - 1), getdatabaseencoding()) AS template
    FROM pg_catalog.pg_trigger
    WHERE tgfoid = 'epoch_guard.refuse_change'::regproc AND tgnargs = 1;

CALL epoch_guard.set_privileges();
COMMIT;
