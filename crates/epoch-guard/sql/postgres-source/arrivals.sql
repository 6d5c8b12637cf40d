-- Rows that arrive without their fences, as with the dump of one table or ATTACH PARTITION.
--
-- Invariant: only a table's insert trigger vouches for its rows. If that trigger is new or was
-- altered, and the table has rows, the scopes of that table get a cutoff (cutoffs.sql). The rows
-- may come from a database that has seen later holders, and an earlier holder could overwrite them
-- here. Other scopes are not disturbed.
--
-- In the stored names note_tables, note_protect and note_unprotect, "note" means "record".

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

-- The insert triggers that are new, or were altered.
CREATE VIEW epoch_guard.unseen_triggers AS
    SELECT * FROM epoch_guard.insert_triggers t WHERE NOT EXISTS (
        SELECT FROM epoch_guard.seen_trigger s WHERE s.trigger = t.trigger AND s.written_by = t.written_by);

-- The latest cutoff of any table, and a hash of the triggers that were last examined. A refusal rolls
-- `seen_trigger` back. Without these, each retry would meet a new cutoff and a new challenge.
CREATE SEQUENCE epoch_guard.arrival_cutoff MINVALUE 0;

CREATE SEQUENCE epoch_guard.examined_triggers MINVALUE -9223372036854775808;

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

-- Rows that get into an unused guard's tables without an admission may be another database's. This
-- lists the tables that were unprotected before the guard's first write.
CREATE TABLE epoch_guard.opened (target oid PRIMARY KEY);

-- For unprotect(): fills `opened`.
CREATE FUNCTION epoch_guard.note_unprotect(target regclass) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO epoch_guard.opened
    SELECT epoch_guard.table_tree($1) WHERE NOT EXISTS (SELECT FROM epoch_guard.fence)
    ON CONFLICT DO NOTHING
$$;

-- For protect(): the whole database gets a cutoff if a subscription feeds the table, or if the
-- table is in `opened` and has rows before the guard's first write.
CREATE FUNCTION epoch_guard.note_protect(target regclass) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.expect_cutoff()
    WHERE EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid = $1)
        OR $1 IN (TABLE epoch_guard.opened) AND pg_relation_size($1) > 0
            AND NOT EXISTS (SELECT FROM epoch_guard.fence)
$$;
