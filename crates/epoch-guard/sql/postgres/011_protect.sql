-- Step 11: one scope for each row, protection that outlives a migration, and overrides.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (11, false);

-- By name, so that a dump restores on a server without the role.
CREATE TABLE epoch_guard.maintainer (role name PRIMARY KEY);

-- One row for each transaction that was let through without a certificate. None is ever deleted.
CREATE TABLE epoch_guard.overridden (
    transaction xid8 NOT NULL DEFAULT pg_current_xact_id(),
    at timestamptz NOT NULL DEFAULT clock_timestamp(),
    role name NOT NULL DEFAULT session_user,
    reason text NOT NULL,
    PRIMARY KEY (transaction, at)
);
CREATE VIEW epoch_guard.overrides AS
    SELECT at, role, reason FROM epoch_guard.overridden, (SELECT) read_only;

-- Lets a role and its members call override(), or no longer.
CREATE FUNCTION epoch_guard.allow_override(maintainer regrole, allowed boolean DEFAULT true)
RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM epoch_guard.maintainer WHERE role = pg_get_userbyid($1);
    INSERT INTO epoch_guard.maintainer SELECT pg_get_userbyid($1) WHERE allowed;
$$;

-- Rows that get into an unused guard's tables without an admission may be another database's. This
-- lists the tables that were unprotected before the guard's first write.
CREATE TABLE epoch_guard.opened (target oid PRIMARY KEY);

CREATE FUNCTION epoch_guard.note_unprotect(target regclass) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO epoch_guard.opened
    SELECT epoch_guard.table_tree($1) WHERE NOT EXISTS (SELECT FROM epoch_guard.fence)
    ON CONFLICT DO NOTHING
$$;

CREATE FUNCTION epoch_guard.note_protect(target regclass) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.expect_cutoff()
    WHERE EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid = $1)
        OR $1 IN (TABLE epoch_guard.opened) AND pg_relation_size($1) > 0
            AND NOT EXISTS (SELECT FROM epoch_guard.fence)
$$;

-- Lets this transaction change protected rows without a certificate. With `pause_writers`, it waits
-- for every admitted transaction, and keeps new ones out until it ends.
CREATE FUNCTION epoch_guard.override(reason text, pause_writers boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = 500 AS $$
BEGIN
    -- Here current_user is the guard's owner.
    IF NOT EXISTS (
        SELECT FROM pg_roles WHERE pg_has_role(session_user, oid, 'MEMBER')
            AND (rolname = current_user OR rolname IN (SELECT role FROM epoch_guard.maintainer))
    ) THEN
        PERFORM epoch_guard.refuse('PERMISSION_DENIED', 'override',
            format('the role %I may not write without a certificate', session_user),
            'have the guard''s owner run `epochctl guard install --maintainer ROLE`');
    ELSIF (reason ~ '\S' AND length(reason) <= 4096) IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'reason',
            'the reason is empty, or longer than 4,096 characters', 'say why the rows are changed');
    END IF;
    INSERT INTO epoch_guard.overridden (reason) VALUES (reason) ON CONFLICT DO NOTHING;
    -- Writers queue behind each try. Between two, a stalled holder's successor can go on.
    WHILE pause_writers LOOP
        BEGIN
            LOCK epoch_guard.fence IN EXCLUSIVE MODE;
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_sleep(0.5);
        END;
    END LOOP;
END $$;

-- An override is a write like any other: it waits for the holder's transaction, and moves the
-- revision on. A scope without a fence gets one below every grant.
--
-- It has locked a row by now, and a holder locks the fence first. So it gives way as soon as anyone
-- waits for it, before PostgreSQL can pick the holder as the victim of a deadlock.
CREATE FUNCTION epoch_guard.override_scope(scope text) RETURNS void
LANGUAGE plpgsql SET lock_timeout = 200 AS $$
#variable_conflict use_variable
BEGIN
    -- As in note_protect().
    PERFORM epoch_guard.expect_cutoff() WHERE NOT EXISTS (SELECT FROM epoch_guard.fence);
    LOOP
        BEGIN
            INSERT INTO epoch_guard.fence AS f (scope, admitted_by, revision, verified_under,
                verified_until, verified, incarnation, epoch, raised_at, origin)
            VALUES (scope, pg_current_xact_id(), 1, 0, clock_timestamp(), '{}',
                '00000000-0000-7000-8000-000000000000', 1, clock_timestamp(), 'override')
            ON CONFLICT ON CONSTRAINT fence_pkey DO UPDATE
            SET revision = f.revision + 1, admitted_by = excluded.admitted_by;
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            IF EXISTS (
                SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))
            ) THEN
                RAISE deadlock_detected USING
                    MESSAGE = format('a holder is writing in the scope %s, so the override gives way',
                        epoch_guard.shown(scope)),
                    HINT = 'Run the transaction again, or call override(REASON, pause_writers => true).';
            END IF;
        END;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION epoch_guard.is_exempt(scope text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    IF EXISTS (SELECT FROM epoch_guard.overridden o
        WHERE o.transaction = pg_current_xact_id() AND age(o.xmin) <= 0) THEN
        -- Nobody can hold a longer scope.
        PERFORM epoch_guard.override_scope(scope) WHERE octet_length(scope) <= 512;
        RETURN true;
    ELSIF current_setting('session_replication_role') = 'replica'
        AND EXISTS (SELECT FROM pg_stat_subscription WHERE pid = pg_backend_pid()) THEN
        PERFORM epoch_guard.expect_cutoff();
        RETURN true;
    END IF;
    RETURN false;
END $$;

-- Refuses a TRUNCATE, or a write to a table that has lost its row triggers.
CREATE FUNCTION epoch_guard.check_statement(operation text, target regclass, template text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF operation <> 'TRUNCATE'
        AND EXISTS (SELECT FROM pg_trigger WHERE tgrelid = target AND tgname = 'epoch_protect_update')
        OR epoch_guard.is_exempt(NULL) THEN
        RETURN;
    ELSIF operation = 'TRUNCATE' THEN
        -- It also removes rows that its snapshot cannot see, so no admission covers it.
        PERFORM epoch_guard.refuse('PERMISSION_DENIED', 'not_admitted',
            format('TRUNCATE is not allowed on the protected table %s', target),
            'admit the rows'' scopes and DELETE them, or call override() first',
            '{"operation": "write"}');
    END IF;
    PERFORM epoch_guard.refuse('NOT_READY', 'unprotected',
        format('the table %s has lost the triggers for its scope template %s: one of those columns '
            || 'was dropped, or it was detached as a partition', target, epoch_guard.shown(template)),
        'have the table''s owner call protect() with a new template, or unprotect()');
END $$;

-- Runs after each statement. Dropping a column of the template drops the row triggers, which name
-- it; this trigger names none. Every name has its schema, as in admit_known().
CREATE OR REPLACE FUNCTION epoch_guard.refuse_change() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP OPERATOR(pg_catalog.<>) 'TRUNCATE' AND TG_RELID::pg_catalog.text
        OPERATOR(pg_catalog.=) pg_catalog.current_setting('epochd.checked', true) THEN
        RETURN NEW;
    END IF;
    PERFORM epoch_guard.check_statement(TG_OP, TG_RELID, TG_ARGV[0]);
    RETURN NEW;
END $$;

-- A value that another column follows in the template. If it held the text between the two, the
-- rows (a, b/c) and (a/b, c) would share a scope.
CREATE FUNCTION epoch_guard.scope_part(value text, separator text, column_name text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF strpos(value || separator, separator) <= length(value) AND NOT epoch_guard.is_exempt(NULL) THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'ambiguous_scope',
            format('the value %s of the column %I runs into the %s that follows it in the scope '
                || 'template, so two rows could share a scope',
                epoch_guard.shown(value), column_name, epoch_guard.shown(separator)),
            'change the value, or make this column the last of the template');
    END IF;
    RETURN value;
END $$;

-- A numeric column without a scale keeps 1.5 and 1.50 as they were written, though they are equal.
CREATE FUNCTION epoch_guard.scope_number(value numeric, column_name text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF scale(value) > min_scale(value) AND NOT epoch_guard.is_exempt(NULL) THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'ambiguous_scope',
            format('the value %s of the column %I equals %s, so one key would have two scopes',
                value, column_name, trim_scale(value)),
            'leave out the trailing zeros, or give the column a scale, as in numeric(12, 2)');
    END IF;
    RETURN value;
END $$;

-- A placeholder as an expression. `separator` is the text up to the next one; NULL for the last.
CREATE FUNCTION epoch_guard.scope_column(
    target regclass, placeholder text, separator text, row_name text
) RETURNS text LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    a record;
    term text;
BEGIN
    WITH RECURSIVE typed AS (
        (SELECT attname, attcollation, atttypid AS type, atttypmod AS modifier FROM pg_attribute
        WHERE attrelid = target AND attnum > 0
            AND attname IN (btrim(placeholder, ' "'), lower(btrim(placeholder)))
        ORDER BY attname = btrim(placeholder, ' "') DESC LIMIT 1)
        UNION ALL
        SELECT attname, attcollation, typbasetype, typtypmod
        FROM typed JOIN pg_type ON oid = type AND typtype = 'd'
    )
    SELECT attname AS name, type::regtype, modifier, typcategory AS category, attcollation,
        (SELECT NOT collisdeterministic FROM pg_collation WHERE oid = attcollation) AS is_loose
    INTO a FROM typed JOIN pg_type ON oid = type AND typtype <> 'd';
    IF NOT FOUND THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'template',
            format('the table %s has no column %s', target, epoch_guard.shown(placeholder)),
            'correct the scope template');
    ELSIF a.is_loose OR a.category = 'S' AND a.type <> ALL ('{text, varchar, bpchar, name}'::regtype[])
    THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'template',
            format('the column %I has the %s, under which different texts are equal, so one key '
                || 'would have several scopes', a.name, CASE WHEN a.is_loose
                    THEN 'collation ' || a.attcollation::regcollation ELSE 'type ' || a.type END),
            format('use the row''s id, or add a column `text GENERATED ALWAYS AS (lower(%I::text)) '
                || 'STORED`', a.name));
    ELSIF a.category NOT IN ('S', 'E', 'B')
        AND a.type <> ALL ('{int2, int4, int8, numeric, uuid, date}'::regtype[]) THEN
        -- With TimeZone or extra_float_digits, a writer could choose the row's scope.
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'template',
            format('the column %I has the type %s, whose text can depend on session settings',
                a.name, a.type),
            'use a column of text, integer, numeric, uuid, date, boolean or an enum');
    END IF;

    term := format(CASE
        WHEN a.type = 'date'::regtype THEN 'to_char(%s.%I::timestamp, ''YYYY-MM-DD'')'
        WHEN a.type = 'numeric'::regtype AND a.modifier < 0 THEN 'epoch_guard.scope_number(%s.%I, %L)'
        WHEN a.attcollation NOT IN (0, '"default"'::regcollation) THEN '%s.%I::text COLLATE "C"'
        ELSE '%s.%I::text' END, row_name, a.name, a.name);
    -- These have a fixed length, or cannot hold the separator.
    IF separator IS NULL OR a.type IN ('uuid'::regtype, 'date')
        OR a.category IN ('N', 'B') AND separator ~ '^[^0-9]'
            AND (a.type, left(separator, 1)) <> ('numeric'::regtype, '.')
    THEN
        RETURN term;
    ELSIF separator = '' THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'template',
            format('nothing separates the column %I from the next, so two rows could share a scope',
                a.name),
            'put a / between them');
    END IF;
    RETURN format('epoch_guard.scope_part(%s, %L, %L)', term, separator, a.name);
END $$;

-- A template such as reports/{id} as an expression over the row OLD or NEW.
CREATE OR REPLACE FUNCTION epoch_guard.scope_sql(target regclass, template text, row_name text)
RETURNS text LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (template ~ '^([^{}]|[{][{]|[}][}]|[{][^{}]+[}])+$') IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'template',
            format('the scope template %s is empty, or its braces do not match',
                epoch_guard.shown(template)),
            'put columns in braces, as in reports/{id}; double a brace to keep it');
    END IF;
    RETURN (
        WITH pieces AS (
            SELECT number, replace(replace(piece[1], '{{', '{'), '}}', '}') AS literal,
                piece[2] AS placeholder, max(number) FILTER (WHERE piece[2] IS NOT NULL) OVER () AS last
            FROM regexp_matches(template, '((?:[^{}]|[{][{]|[}][}])+)|[{]([^{}]+)[}]', 'g')
                WITH ORDINALITY m (piece, number)
        )
        SELECT string_agg(CASE WHEN p.placeholder IS NULL THEN quote_literal(p.literal)
            ELSE epoch_guard.scope_column(target, p.placeholder,
                CASE WHEN p.number < p.last THEN coalesce(following.literal, '') END, row_name)
            END, ' || ' ORDER BY p.number)
        FROM pieces p LEFT JOIN pieces following ON following.number = p.number + 1
    );
END $$;

ALTER FUNCTION epoch_guard.unprotect RENAME TO drop_triggers;
CREATE FUNCTION epoch_guard.unprotect(target regclass) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.drop_triggers(target);
    SELECT epoch_guard.note_unprotect(target);
$$;

-- From now on, a row changes only in a transaction that has admitted the row's scope. The table's
-- owner calls it; again to change the template, or after adding a partition.
CREATE OR REPLACE FUNCTION epoch_guard.protect(target regclass, template text) RETURNS void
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
    END IF;
    -- First as a whole, so that a refusal quotes the template as it was given.
    PERFORM epoch_guard.scope_sql(target, template, 'OLD');
    old_rest := epoch_guard.scope_sql(target, substr(template, length(prefix) + 1), 'OLD');
    new_rest := epoch_guard.scope_sql(target, substr(template, length(prefix) + 1), 'NEW');
    PERFORM epoch_guard.drop_triggers(target);
    FOR member IN
        SELECT oid::regclass AS name, relispartition AND oid <> target AS copies_row_triggers
        FROM pg_class WHERE oid IN (SELECT epoch_guard.table_tree(target))
    LOOP
        EXECUTE format('CREATE TRIGGER epoch_protect AFTER INSERT OR UPDATE OR DELETE OR TRUNCATE
            ON %s EXECUTE FUNCTION epoch_guard.refuse_change(%L)', member.name, template);
        PERFORM epoch_guard.note_protect(member.name);
        CONTINUE WHEN member.copies_row_triggers;
        -- AFTER, to see the row as other triggers and generated columns have left it.
        FOR event IN SELECT * FROM (VALUES
            ('insert', new_rest, new_rest), ('update', old_rest, new_rest), ('delete', old_rest, old_rest)
        ) events (name, rest, new_rest) LOOP
            EXECUTE format('CREATE TRIGGER epoch_protect_%1$s AFTER %1$s ON %2$s FOR EACH ROW
                WHEN (epoch_guard.require_admission(%3$L, %4$s, %5$s, %6$L))
                EXECUTE FUNCTION epoch_guard.refuse_change()',
                event.name, member.name, prefix, event.rest, event.new_rest, member.name);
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

-- Gives a table that was protected at step 6 the triggers of this step. The table's owner calls it.
-- False if the table stayed locked for `wait_ms`.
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

-- The tables whose statement trigger is that of step 6, without their partitions.
CREATE VIEW epoch_guard.outdated_tables AS
    SELECT p.name, p.template FROM epoch_guard.protected_tables p
        JOIN pg_catalog.pg_trigger ON tgrelid = p.name AND tgname = 'epoch_protect_truncate'
    WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_inherits JOIN epoch_guard.protected_tables parent
        ON parent.name = inhparent AND parent.template = p.template WHERE inhrelid = p.name);

CALL epoch_guard.set_privileges();
COMMIT;
