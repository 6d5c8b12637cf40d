-- The view `description`: all that was created in this database, as PostgreSQL's catalog describes it.
-- It has no oids and no times, so equal guards in two databases of one server have equal rows.
SET search_path = pg_catalog;
SET jit = off;

-- The objects that an upgrade keeps only for calls in flight, and that the source therefore lacks. A function
-- counts only if it runs with its caller's rights, and no other role may call it.
CREATE TEMP VIEW retired AS
    SELECT classoid, objoid FROM pg_description WHERE description LIKE 'Retired:%' AND NOT EXISTS (
        SELECT FROM pg_proc WHERE (tableoid, oid) = (classoid, objoid)
            AND (prosecdef OR cardinality(proacl) IS DISTINCT FROM 1));

-- Every object that was created in this database; oids below 16384 are the system's. The list comes
-- from pg_depend, because each object depends on something, if only on its schema. So it also has kinds
-- of objects that `definitions` does not describe. Internal parts, such as a table's row type, are left
-- out, because their parent object determines them.
CREATE TEMP VIEW created AS
    SELECT classid, objid, type AS kind, identity AS name
    FROM (
        SELECT classid, objid FROM pg_depend WHERE objid >= 16384
        UNION SELECT tableoid, oid FROM pg_namespace WHERE oid >= 16384
        UNION SELECT tableoid, oid FROM pg_default_acl
        EXCEPT SELECT classid, objid FROM pg_depend WHERE deptype = 'i' AND objsubid = 0
            AND objid NOT IN (SELECT seqrelid FROM pg_sequence)
        EXCEPT TABLE retired
        EXCEPT SELECT classid, objid FROM pg_depend WHERE deptype = 'a' AND (refclassid, refobjid) IN (TABLE retired)
    ) objects, pg_identify_object(classid, objid, 0)
    WHERE identity !~ '\mpg_(temp|toast)';

-- A relation's columns, in order.
CREATE FUNCTION pg_temp.columns_of(relation oid) RETURNS text LANGUAGE sql AS $$
    SELECT array_agg(ROW(attname, format_type(atttypid, atttypmod), attcollation::regcollation,
        attnotnull, attidentity, attgenerated, attstorage, attstattarget, attoptions, attacl,
        to_jsonb(a) -> 'attcompression', pg_get_expr(adbin, adrelid), col_description(attrelid, attnum)
    ) ORDER BY attnum)::text
    FROM pg_attribute a LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped
$$;

-- A table's rows or a sequence's value, without what differs by design between two installs.
CREATE FUNCTION pg_temp.rows_of(relation regclass) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    content text;
BEGIN
    EXECUTE format($query$
        SELECT jsonb_agg(fields ORDER BY fields)
        FROM (SELECT to_jsonb(r) - '{applied_at,log_cnt,first_xmin,inherited,database_id,timeline}'::text[] AS fields
            FROM (TABLE %s) r) rows
    $query$, relation) INTO content;
    content := replace(content, epoch_guard.copy_id()::text, 'copy_id()');
    RETURN replace(content, epoch_guard.start_id()::text, 'start_id()');
END $$;

-- A function's definition without the comments in its body, so that rewording a comment needs no version.
-- The pattern matches quoted text too and keeps it, because two dashes in quotes begin no comment. It
-- cannot follow a dollar quote, an escaped quote or a block comment, so such a body stays as it is.
CREATE FUNCTION pg_temp.definition_of(routine oid, body text) RETURNS text LANGUAGE sql AS $sql$
    SELECT CASE WHEN body ~ $$[$]\w*[$]|\\'|/[*]$$ THEN pg_get_functiondef(routine)
        ELSE regexp_replace(pg_get_functiondef(routine), $$('[^']*'|"[^"]*")|\n?[ \t]*--[^\n]*$$, '\1', 'g') END
$sql$;

CREATE TEMP VIEW definitions (classid, objid, aspect, value) AS
    SELECT tableoid, oid, 'definition', pg_temp.definition_of(oid, prosrc) FROM pg_proc WHERE prokind <> 'a'
    UNION ALL
    SELECT tableoid, oid, 'definition', pg_get_constraintdef(oid) FROM pg_constraint
    UNION ALL
    SELECT tableoid, oid, 'definition', ROW(pg_get_triggerdef(oid), tgenabled)::text FROM pg_trigger
    UNION ALL
    SELECT tableoid, oid, 'definition', ROW(pg_get_ruledef(oid), ev_enabled)::text FROM pg_rewrite
    UNION ALL
    SELECT tableoid, oid, 'definition', ROW(polcmd, polpermissive, polroles::regrole[],
        pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid))::text
    FROM pg_policy
    UNION ALL
    SELECT tableoid, oid, 'definition', ROW(typtype, pg_temp.columns_of(typrelid),
        format_type(typbasetype, typtypmod), typnotnull, typdefault,
        ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder))::text
    FROM pg_type t
    UNION ALL
    SELECT tableoid, oid, 'definition', ROW(relpersistence, reloptions, relreplident, relrowsecurity,
        relforcerowsecurity, pg_get_viewdef(oid), pg_get_indexdef(oid), pg_get_partkeydef(oid),
        (SELECT to_jsonb(s) - 'seqrelid' FROM pg_sequence s WHERE seqrelid = c.oid))::text
    FROM pg_class c
    UNION ALL
    SELECT tableoid, oid, 'columns', pg_temp.columns_of(oid) FROM pg_class WHERE relkind IN ('r', 'p', 'v')
    UNION ALL
    SELECT tableoid, oid, 'rows', pg_temp.rows_of(oid) FROM pg_class
    WHERE relkind IN ('r', 'S') AND relpersistence <> 't'
    UNION ALL
    SELECT classoid, objoid, 'comment', description FROM pg_description WHERE objsubid = 0;

-- Each object's owner and privileges. An ACL of NULL means PostgreSQL's defaults.
CREATE TEMP VIEW ownership (classid, objid, owner, acl) AS
    SELECT tableoid, oid, proowner, coalesce(proacl, acldefault('f', proowner)) FROM pg_proc
    UNION ALL
    SELECT tableoid, oid, typowner, coalesce(typacl, acldefault('T', typowner)) FROM pg_type
    UNION ALL
    SELECT tableoid, oid, nspowner, coalesce(nspacl, acldefault('n', nspowner)) FROM pg_namespace
    UNION ALL
    SELECT tableoid, oid, relowner,
        coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))
    FROM pg_class;

CREATE TEMP VIEW description AS
    SELECT kind, name, aspect, value FROM created JOIN (
        SELECT classid, objid, 'existence' AS aspect, '' AS value FROM created
        UNION ALL
        SELECT * FROM definitions WHERE objid >= 16384
        UNION ALL
        SELECT classid, objid, 'owner', owner::regrole::text FROM ownership WHERE objid >= 16384
        UNION ALL
        SELECT classid, objid, 'privileges', ARRAY(SELECT unnest(acl)::text ORDER BY 1)::text
        FROM ownership WHERE objid >= 16384
    ) aspects USING (classid, objid);
