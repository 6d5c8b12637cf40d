-- Computes a row's scope from a template, such as tenants/{tenant}/reports/{id}.
--
-- Invariant: equal values of the template's columns give the same scope, and different values give
-- different scopes, whatever the session's settings. Otherwise two holders could write the same row, or
-- one holder could write another holder's row.
--
-- The template becomes part of a trigger's SQL. Its text is quoted as literals, and its columns are
-- looked up in the catalog and quoted as identifiers.

-- Translates a template such as reports/{id} into an SQL expression over the row OLD or NEW.
CREATE FUNCTION epoch_guard.scope_sql(target regclass, template text, row_name text)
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

-- Translates one placeholder into an SQL expression. `separator` is the text up to the next
-- placeholder, or NULL for the last placeholder.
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
        -- The text of other types depends on settings such as TimeZone or extra_float_digits, so a
        -- writer could choose the row's scope.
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
    -- The last column needs no check for the separator. Nor do types that have a fixed length, or
    -- cannot contain the separator.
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

-- Returns `value`. Refuses the value if it contains or overlaps the separator that follows it in the
-- template. Otherwise the rows (a, b/c) and (a/b, c) would share a scope.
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

-- Returns a number as text, and refuses trailing zeros. A numeric column without a scale stores 1.5 and
-- 1.50 as written, so one key would have two scopes.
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

-- Returns the template that protect() was given for a row trigger. A partition's trigger is a copy, so
-- the template is read from the table that has the original.
CREATE FUNCTION epoch_guard.given_template(trigger oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE copied AS (
        SELECT tgrelid, tgparentid, tgfoid FROM pg_trigger WHERE oid = $1
        UNION ALL
        SELECT t.tgrelid, t.tgparentid, t.tgfoid FROM pg_trigger t JOIN copied c ON t.oid = c.tgparentid
    )
    SELECT convert_from(substr(tgargs, 1, length(tgargs) - 1), getdatabaseencoding())
    FROM copied JOIN pg_trigger USING (tgrelid, tgfoid) WHERE copied.tgparentid = 0 AND tgnargs = 1
$$;

-- Returns given_template() with the current names of its columns, which may have been renamed. The
-- names come from the insert trigger's condition, which ends with one NEW.column for each placeholder,
-- in order.
CREATE FUNCTION epoch_guard.enforced_template(trigger oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    WITH columns AS (
        SELECT (parse_ident(token[1]))[1] AS name, row_number() OVER (ORDER BY number DESC) AS from_end
        -- The first two alternatives skip quoted text, which may look like a column.
        FROM regexp_matches(pg_get_triggerdef($1),
            '''[^'']*''|"[^"]*"|[( ]new[.]((?:"[^"]*")+|[a-z0-9_]+)(?=[ ,):])', 'g')
            WITH ORDINALITY m (token, number)
        WHERE token[1] IS NOT NULL
    ), pieces AS (
        SELECT number, piece[1] AS literal, count(piece[2]) OVER (ORDER BY number DESC) AS from_end
        FROM regexp_matches(epoch_guard.given_template($1),
            '((?:[^{}]|[{][{]|[}][}])+)|[{]([^{}]+)[}]', 'g') WITH ORDINALITY m (piece, number)
    )
    SELECT string_agg(coalesce(literal, '{' || name || '}'), '' ORDER BY number)
    FROM pieces LEFT JOIN columns USING (from_end)
$$;
