-- Detects rows that arrive without their fences, for example when one table is restored or a
-- partition is attached.
--
-- Invariant: a table's rows count as fenced only if they passed its insert trigger. If that trigger is
-- new or was altered, and the table has rows, the table's scopes get a cutoff (cutoffs.sql). The rows
-- may come from a database that has seen later holders, and without the cutoff an earlier holder could
-- overwrite them here. Other scopes are not affected.
--
-- In the stored names that begin with note_, "note" means "record".

-- The insert triggers that the guard has examined. `cutoff` applies to the scopes that begin with
-- `prefix`, and is 0 if no rows have arrived. The table has no key, so that a stalled transaction's
-- insert blocks nobody. It therefore needs REPLICA IDENTITY FULL, or a publication of all tables would
-- forbid DELETE.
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

-- The insert triggers that were created or altered since the guard last examined them.
CREATE VIEW epoch_guard.unseen_triggers AS
    SELECT * FROM epoch_guard.insert_triggers t WHERE NOT EXISTS (
        SELECT FROM epoch_guard.seen_trigger s WHERE s.trigger = t.trigger AND s.written_by = t.written_by);

-- The latest cutoff of any table, and a hash of the triggers that were last examined. Both are
-- sequences, so they survive the rollback of a refused write, unlike `seen_trigger`. Otherwise each
-- retry would get a new cutoff and a new challenge.
CREATE SEQUENCE epoch_guard.arrival_cutoff MINVALUE 0;

CREATE SEQUENCE epoch_guard.examined_triggers MINVALUE -9223372036854775808;

-- Examines new triggers, for protect() and `epochctl guard install`. If rows have arrived without their
-- fences, it raises `config.generation`. That invalidates all cached certificates, which would
-- otherwise pass without being checked against the new cutoff.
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

-- Records the unseen triggers, and returns whether rows have arrived. `renewed` lists the tables whose
-- working triggers this transaction has replaced. Those tables keep their cutoff.
CREATE FUNCTION epoch_guard.examine_triggers(renewed oid[]) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    -- Read the view once. Otherwise a trigger that appeared later would be recorded unexamined.
    unseen CONSTANT epoch_guard.unseen_triggers[] :=
        ARRAY(SELECT u FROM epoch_guard.unseen_triggers u ORDER BY u.trigger);
    hash bigint;
    examined bigint;
    filled oid[];
BEGIN
    IF cardinality(unseen) = 0 THEN
        RETURN false;
    END IF;
    hash := hashtextextended(unseen::text, 0);
    filled := ARRAY(SELECT u.target FROM unnest(unseen) u
        WHERE NOT (u.target = ANY (renewed) AND age(u.written_by) <= 0) AND epoch_guard.has_earlier_rows(u));
    examined := (SELECT last_value FROM epoch_guard.examined_triggers);
    -- The hash is stored inverted if no rows had arrived. Rows that the tables have now are then the
    -- work of that examination's transaction, which is still open or has rolled back.
    IF examined = ~hash THEN
        filled := '{}';
    ELSIF examined <> hash THEN
        -- Do not add `skew` to the cutoff, so that a grant made right after protect() can write.
        PERFORM epoch_guard.raise_cutoff('epoch_guard.arrival_cutoff', epoch_guard.to_ms(clock_timestamp()))
        WHERE filled <> '{}';
        PERFORM setval('epoch_guard.examined_triggers', CASE WHEN filled = '{}' THEN ~hash ELSE hash END);
    END IF;
    INSERT INTO epoch_guard.seen_trigger
    SELECT u.*, coalesce(substring(epoch_guard.given_template(u.trigger) FROM '^[^{}]*'), ''),
        CASE WHEN u.target = ANY (filled) THEN a.last_value ELSE coalesce(before.cutoff, 0) END
    FROM epoch_guard.arrival_cutoff a, unnest(unseen) u LEFT JOIN (
        SELECT target, max(cutoff) AS cutoff FROM epoch_guard.seen_trigger GROUP BY target
    ) before USING (target);
    RETURN filled <> '{}';
END $$;

-- Whether the table may have rows from before its trigger. A table that was created as a
-- partition of a protected table has no such rows. The query recognises that case in pg_attribute: the
-- entries for a user column and for a system column were written by the same command. ATTACH PARTITION,
-- in contrast, rewrites the entries of the user columns. A temporary table does not count: almost any
-- role can create one, and no other session can write to it.
CREATE FUNCTION epoch_guard.has_earlier_rows(unseen epoch_guard.unseen_triggers) RETURNS boolean
LANGUAGE sql AS $$
    SELECT CASE WHEN relpersistence <> 't' THEN pg_relation_size(unseen.target) > 0 END AND NOT EXISTS (
        SELECT FROM pg_trigger t
            JOIN pg_trigger original ON original.oid = t.tgparentid AND original.xmin <> t.xmin
            JOIN pg_attribute own ON own.attrelid = t.tgrelid AND own.attnum > 0 AND own.xmin = t.xmin
            JOIN pg_attribute system ON system.attrelid = t.tgrelid AND system.attname = 'ctid'
        WHERE t.oid = unseen.trigger AND own.xmin = system.xmin AND own.cmin = system.cmin)
    FROM pg_class WHERE oid = unseen.target
$$;

-- A partitioned table's trigger. It examines an attached partition before its first row, which would
-- afterwards look as if it had arrived. Every name is schema-qualified, because no search_path is set.
CREATE FUNCTION epoch_guard.note_first_row() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF pg_catalog.pg_relation_size(TG_RELID) OPERATOR(pg_catalog.=) 0 THEN
        PERFORM epoch_guard.note_tables();
    END IF;
    RETURN NEW;
END $$;

-- The tables that were unprotected before the guard's first write. Rows that were loaded into them
-- meanwhile may come from another database.
CREATE TABLE epoch_guard.opened (target oid PRIMARY KEY);

-- Records the table in `opened` if the guard has no fences yet, and forgets its name. unprotect()
-- calls it. Every role may, so this and note_protect() check what the caller has done to the table.
CREATE FUNCTION epoch_guard.note_unprotect(target regclass) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO epoch_guard.opened
    SELECT epoch_guard.table_tree($1) WHERE NOT EXISTS (SELECT FROM epoch_guard.fence)
    ON CONFLICT DO NOTHING;
    DELETE FROM epoch_guard.protected_name WHERE name IN (
        SELECT member::text FROM epoch_guard.table_tree($1) member JOIN pg_class c ON c.oid = member
        WHERE pg_has_role(session_user, relowner, 'MEMBER'));
$$;

-- Records the table's name. Gives the whole database a cutoff if a subscription feeds the table, or if
-- the table is in `opened` and has rows before the guard's first write. protect() calls it.
CREATE FUNCTION epoch_guard.note_protect(target regclass) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO epoch_guard.protected_name SELECT $1::text, oid FROM pg_class
    WHERE oid = $1 AND relpersistence <> 't' AND NOT relispartition AND epoch_guard.is_enforced($1)
    EXCEPT TABLE epoch_guard.protected_name;
    SELECT epoch_guard.expect_cutoff() FROM pg_class c
    WHERE c.oid = $1 AND relpersistence <> 't'
        AND EXISTS (SELECT FROM pg_trigger t
            WHERE tgrelid = $1 AND tgfoid = 'epoch_guard.refuse_change'::regproc AND age(t.xmin) <= 0)
        AND (EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid = $1)
            OR $1 IN (TABLE epoch_guard.opened) AND pg_relation_size($1) > 0
                AND NOT EXISTS (SELECT FROM epoch_guard.fence))
$$;
