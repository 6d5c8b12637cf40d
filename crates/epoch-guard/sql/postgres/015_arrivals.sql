-- Step 15: rows that arrive without their fences, and a status that follows migrations.
--
-- Only a table's insert trigger vouches for its rows. If that trigger is new or was altered, and the
-- table has rows, they may come from a database that has seen later holders. So the scopes of that
-- table get a cutoff, as all scopes do in step 8. Other scopes are not disturbed.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (15, false);

-- The insert trigger of each protected table. A restore gives it another oid, and DISABLE or ENABLE
-- another xmin. pg_depend has the index that pg_trigger lacks. Type 5 is AFTER INSERT FOR EACH ROW.
CREATE VIEW epoch_guard.insert_triggers AS
    SELECT t.tgrelid AS target, t.oid AS trigger, t.xmin AS written_by
    FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_trigger t ON t.oid = d.objid
    WHERE d.refclassid = 'pg_catalog.pg_proc'::regclass
        AND d.refobjid = 'epoch_guard.refuse_change'::regproc
        AND d.classid = 'pg_catalog.pg_trigger'::regclass AND t.tgtype = 5;

-- The template that protect() was given for a row trigger. A partition's trigger is a copy, so the
-- template stands at the table that has the original.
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

-- That template with the columns that the insert trigger reads, under their present names. The
-- trigger's condition ends with one NEW.column for each placeholder, in order.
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

-- Whether all three row triggers fire in an ordinary session.
CREATE FUNCTION epoch_guard.is_enforced(target regclass) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(*) >= 3 FROM pg_trigger WHERE tgrelid = $1
        AND tgfoid = 'epoch_guard.refuse_change'::regproc AND tgnargs = 0 AND tgenabled IN ('A', 'O')
$$;

CREATE OR REPLACE VIEW epoch_guard.protected_tables AS
    SELECT target::regclass AS name, epoch_guard.enforced_template(trigger) COLLATE "C" AS template
    FROM epoch_guard.insert_triggers WHERE epoch_guard.is_enforced(target);

-- As in step 11, but it works out no template for a table that is up to date.
CREATE OR REPLACE VIEW epoch_guard.outdated_tables AS
    WITH outdated AS MATERIALIZED (
        SELECT p.name, p.template FROM epoch_guard.protected_tables p
            JOIN pg_catalog.pg_trigger ON tgrelid = p.name AND tgname = 'epoch_protect_truncate'
    )
    SELECT * FROM outdated p WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_inherits JOIN outdated parent
        ON parent.name = inhparent AND parent.template = p.template WHERE inhrelid = p.name);

-- The insert triggers that the guard has seen. The scopes that begin with `prefix` have this cutoff,
-- which is 0 if no rows have arrived. It has no key, so that a stalled transaction's row makes nobody
-- wait. Without a replica identity, a publication of all tables would forbid DELETE.
CREATE TABLE epoch_guard.seen_trigger (
    target oid NOT NULL,
    trigger oid NOT NULL,
    written_by xid NOT NULL,
    prefix text COLLATE "C" NOT NULL DEFAULT '',
    cutoff bigint NOT NULL DEFAULT 0
);
CREATE INDEX ON epoch_guard.seen_trigger (trigger);
CREATE INDEX ON epoch_guard.seen_trigger (cutoff);
ALTER TABLE epoch_guard.seen_trigger REPLICA IDENTITY FULL;
INSERT INTO epoch_guard.seen_trigger TABLE epoch_guard.insert_triggers;

CREATE VIEW epoch_guard.unseen_triggers AS
    SELECT * FROM epoch_guard.insert_triggers t WHERE NOT EXISTS (
        SELECT FROM epoch_guard.seen_trigger s WHERE s.trigger = t.trigger AND s.written_by = t.written_by);

-- The latest cutoff of any table, and a hash of the triggers that were last examined. A refusal rolls
-- `seen_trigger` back. Without these, each retry would meet a new cutoff and a new challenge.
CREATE SEQUENCE epoch_guard.arrival_cutoff MINVALUE 0;
CREATE SEQUENCE epoch_guard.examined_triggers MINVALUE -9223372036854775808;

CREATE OR REPLACE FUNCTION epoch_guard.raise_cutoff(kind regclass, ms bigint) RETURNS bigint
LANGUAGE sql AS $$
    SELECT setval(kind, greatest(ms, epoch_guard.last_cutoff() + 1, r.cutoff + 1, a.last_value + 1))
    FROM epoch_guard.last_reseed r, epoch_guard.arrival_cutoff a
$$;

-- Whether the table may have rows that are older than its trigger. A table that was created as a
-- partition of a protected one has none. ATTACH PARTITION updates each column's row in pg_attribute,
-- so only in such a table do a column and a system column stem from the same command.
CREATE FUNCTION epoch_guard.has_earlier_rows(unseen epoch_guard.unseen_triggers) RETURNS boolean
LANGUAGE sql AS $$
    SELECT pg_relation_size(unseen.target) > 0 AND NOT EXISTS (
        SELECT FROM pg_trigger t
            JOIN pg_trigger original ON original.oid = t.tgparentid AND original.xmin <> t.xmin
            JOIN pg_attribute own ON own.attrelid = t.tgrelid AND own.attnum > 0 AND own.xmin = t.xmin
            JOIN pg_attribute system ON system.attrelid = t.tgrelid AND system.attname = 'ctid'
        WHERE t.oid = unseen.trigger AND own.xmin = system.xmin AND own.cmin = system.cmin)
$$;

-- Records the unseen triggers, and returns whether rows have arrived. `renewed` are tables whose
-- working triggers this transaction has replaced: they keep the cutoff that they had.
CREATE FUNCTION epoch_guard.examine_triggers(renewed oid[]) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    -- Read once: a trigger that appeared later would be recorded without having been examined.
    unseen CONSTANT epoch_guard.unseen_triggers[] :=
        ARRAY(SELECT u FROM epoch_guard.unseen_triggers u ORDER BY u.trigger);
    hash CONSTANT bigint := hashtextextended(unseen::text, 0);
    filled oid[];
BEGIN
    IF cardinality(unseen) = 0 THEN
        RETURN false;
    ELSIF NOT EXISTS (SELECT FROM epoch_guard.migration WHERE version = 15) THEN
        -- To a snapshot from before this step, every trigger is unseen.
        RETURN false;
    END IF;
    filled := ARRAY(SELECT u.target FROM unnest(unseen) u
        WHERE NOT (u.target = ANY (renewed) AND age(u.written_by) <= 0) AND epoch_guard.has_earlier_rows(u));
    IF hash <> (SELECT last_value FROM epoch_guard.examined_triggers) THEN
        -- Without `skew`, as for a new guard: a grant made right after protect() must be able to write.
        PERFORM epoch_guard.raise_cutoff('epoch_guard.arrival_cutoff', epoch_guard.to_ms(clock_timestamp()))
        WHERE filled <> '{}';
        PERFORM setval('epoch_guard.examined_triggers', hash);
    END IF;
    INSERT INTO epoch_guard.seen_trigger
    SELECT u.*, coalesce(substring(epoch_guard.given_template(u.trigger) FROM '^[^{}]*'), ''),
        CASE WHEN u.target = ANY (filled) THEN a.last_value ELSE coalesce(before.cutoff, 0) END
    FROM epoch_guard.arrival_cutoff a, unnest(unseen) u LEFT JOIN (
        SELECT target, max(cutoff) AS cutoff FROM epoch_guard.seen_trigger GROUP BY target
    ) before USING (target);
    RETURN filled <> '{}';
END $$;

-- For protect() and `epochctl guard install`. A certificate that a fence knows is not compared with
-- any cutoff, so after an arrival a new generation makes the fences forget them.
CREATE FUNCTION epoch_guard.note_tables(renewed oid[] DEFAULT '{}') RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF epoch_guard.examine_triggers(renewed) THEN
        UPDATE epoch_guard.config SET generation = generation + 1 WHERE single;
    END IF;
    DELETE FROM epoch_guard.seen_trigger WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM epoch_guard.seen_trigger s WHERE NOT EXISTS (
            SELECT FROM pg_trigger t WHERE t.oid = s.trigger AND t.xmin = s.written_by)
        FOR UPDATE SKIP LOCKED));
END $$;

ALTER FUNCTION epoch_guard.protect RENAME TO create_triggers;
CREATE FUNCTION epoch_guard.protect(target regclass, template text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    renewed CONSTANT oid[] := ARRAY(
        SELECT member FROM epoch_guard.table_tree(target) member WHERE epoch_guard.is_enforced(member));
BEGIN
    -- First the old triggers, which may have come with a dump.
    PERFORM epoch_guard.note_tables();
    PERFORM epoch_guard.create_triggers(target, template);
    PERFORM epoch_guard.note_tables(renewed);
END $$;

-- The latest cutoff of any scope, to which challenges and proofs refer. A table's dump brings its
-- triggers along, and nobody calls protect(), so writers look for arrivals too.
ALTER FUNCTION epoch_guard.cutoff RENAME TO database_cutoff;
CREATE FUNCTION epoch_guard.cutoff(config epoch_guard.config) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    IF epoch_guard.examine_triggers('{}') THEN
        -- As in note_tables(), but no writer waits for another that is doing the same.
        UPDATE epoch_guard.config c SET generation = c.generation + 1
        WHERE c.single = (SELECT free.single FROM epoch_guard.config free FOR UPDATE SKIP LOCKED);
    END IF;
    RETURN greatest(
        epoch_guard.database_cutoff(config), pg_sequence_last_value('epoch_guard.arrival_cutoff'));
END $$;

-- The cutoff of one scope. Call it after cutoff(). If only an override has written in the scope, its
-- rows have arrived without a fence too, unless a reseed has followed.
CREATE FUNCTION epoch_guard.scope_cutoff(scope text, config epoch_guard.config) RETURNS bigint
LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN
    RETURN greatest(
        epoch_guard.last_cutoff(config.trust_failover),
        (SELECT max(s.cutoff) FROM epoch_guard.seen_trigger s
            WHERE s.cutoff > 0 AND starts_with(scope, s.prefix)),
        (SELECT epoch_guard.to_ms(f.raised_at) FROM epoch_guard.fence f
            WHERE f.scope = scope AND f.origin = 'override'
                AND epoch_guard.to_ms(f.raised_at) > coalesce(config.floor_epoch >> 10, 0)));
END $$;

-- An answer must be to the latest challenge. Any other certificate meets only its scope's cutoff.
ALTER FUNCTION epoch_guard.standing RENAME TO standing_at;
CREATE FUNCTION epoch_guard.standing(payload jsonb, config epoch_guard.config, cutoff bigint)
RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    IF epoch_guard.answer_in(payload) IS NULL THEN
        cutoff := epoch_guard.scope_cutoff(payload #>> '{fence,scope}', config);
    END IF;
    RETURN epoch_guard.standing_at(payload, config, cutoff);
END $$;

-- As in step 10, but the hint has the scope's cutoff.
CREATE OR REPLACE FUNCTION epoch_guard.require_standing(
    standing text, claims epoch_guard.claims, cutoff bigint, facts jsonb
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    challenge text;
    fresh_from timestamptz;
BEGIN
    IF standing = 'ended' THEN
        PERFORM epoch_guard.refuse('EPOCH_SUPERSEDED', 'reseeded',
            format('the grant of epoch %s had ended when the guard was reseeded', claims.epoch),
            'stop and save your work; do not retry', facts);
    ELSIF standing = 'unproven' THEN
        challenge := epoch_guard.challenge_for(cutoff);
        fresh_from :=
            to_timestamp(epoch_guard.scope_cutoff(claims.scope, epoch_guard.pinned_config()) / 1000 + 1);
        PERFORM epoch_guard.refuse('NOT_READY', 'reseed',
            format('this database may lack fences (a restore, copy, crash, failover, new guard or newly '
                || 'protected rows), so the grant of epoch %s must prove that it is still held',
                claims.epoch),
            format('present once the certificate from `epochctl certify SCOPE --epoch %s --audience %s` '
                || '(beside the grant''s own audience), or retry with one issued after %s, which '
                || '`epochctl run` puts into EPOCH_CERT_FILE; if the cluster gives none, stop '
                || 'and save your work', claims.epoch, challenge, fresh_from),
            facts || jsonb_build_object('challenge', challenge));
    END IF;
END $$;

-- A table that takes unfenced writes is an error, where step 12 gave a warning.
ALTER FUNCTION epoch_guard.problems RENAME TO problems_13;
CREATE FUNCTION epoch_guard.problems(OUT blocks boolean, OUT problem text, OUT next_step text)
RETURNS SETOF record LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH unfenced AS (
        SELECT DISTINCT
            format('a trigger of the guard on %s is missing or not always enabled', member) AS problem
        FROM pg_trigger, epoch_guard.table_tree(tgrelid) member
        WHERE tgfoid = 'epoch_guard.refuse_change'::regproc AND NOT epoch_guard.is_enforced(member)
    ), filled AS (
        SELECT target FROM epoch_guard.unseen_triggers u WHERE epoch_guard.has_earlier_rows(u)
        UNION
        SELECT target FROM epoch_guard.insert_triggers JOIN epoch_guard.seen_trigger s USING (target),
            epoch_guard.last_reseed r
        -- Certificates live for 12 hours.
        WHERE s.cutoff > greatest(r.cutoff, epoch_guard.to_ms(now() - interval '12 hours'))
    )
    SELECT p.blocks OR u.problem IS NOT NULL,
        coalesce(u.problem || ', so the table takes writes without a certificate', p.problem), p.next_step
    FROM epoch_guard.problems_13() p LEFT JOIN unfenced u USING (problem)
    UNION ALL
    SELECT false, format('rows of %s were written without the guard and may lack fences, so grants from '
            || 'before must prove that they are still held',
            string_agg(DISTINCT coalesce(pg_partition_root(target), target::regclass)::text, ', ')),
        'the libraries do that by themselves; for plain SQL writers, run `epochctl guard reseed`'
    FROM filled HAVING count(*) > 0
$$;

CREATE OR REPLACE FUNCTION epoch_guard.intended_for(object name) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN object IN ('refuse', 'shown', 'require_version', 'protect', 'unprotect', 'scope_sql',
            'table_tree', 'require_admission', 'refuse_change', 'check_statement', 'drop_triggers',
            'protect_again', 'scope_column', 'scope_part', 'scope_number', 'is_exempt', 'override',
            'note_protect', 'note_unprotect', 'note_tables', 'create_triggers', 'is_enforced',
            'given_template', 'enforced_template') THEN 'everyone'
        WHEN object IN ('admit', 'finish', 'advance', 'record_refusal', 'import_bundles',
            'needs_bundles', 'fences', 'refusals', 'challenge', 'admit_known', 'try_admit',
            'try_advance', 'keep_refusal', 'end_stalled', 'terminate', 'is_verified') THEN 'writers'
    END
$$;

ALTER PROCEDURE epoch_guard.refill RENAME TO refill_14;
CREATE PROCEDURE epoch_guard.refill() LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    CALL epoch_guard.refill_14();
    INSERT INTO epoch_guard.migration VALUES (15, false) ON CONFLICT DO NOTHING;
    PERFORM epoch_guard.note_tables();
END $$;

CALL epoch_guard.set_privileges();
COMMIT;
