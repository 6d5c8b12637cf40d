-- A writer runs this script, after retention.sql, on a file that lacks it. Its triggers also bind the
-- programs that predate it.

-- The names under which tables were protected. A migration that rebuilds a table (create, copy, drop,
-- rename) loses its triggers, and SQLite has no trigger for such statements. So guarded writes stop
-- instead, until the table is protected again.
CREATE TABLE epoch_protected (name TEXT NOT NULL PRIMARY KEY COLLATE NOCASE) STRICT, WITHOUT ROWID;
INSERT OR IGNORE INTO epoch_protected
SELECT tbl_name FROM sqlite_master WHERE type = 'trigger' AND name GLOB 'epoch_protect_*';

-- The tables that have a protected name, and lack a trigger.
CREATE VIEW epoch_unprotected AS
SELECT protected.name FROM sqlite_master AS object CROSS JOIN epoch_protected AS protected
WHERE protected.name = object.tbl_name GROUP BY protected.name
HAVING max(object.type = 'table') AND sum(object.type = 'trigger' AND object.name GLOB 'epoch_protect_*') < 3;

-- This also records the new name of a renamed table, and a table that an earlier release has protected.
CREATE TRIGGER epoch_admission_needs_triggers BEFORE INSERT ON epoch_admission
BEGIN
    SELECT RAISE(ABORT, 'epoch guard: a protected table has lost its triggers, and the view epoch_unprotected names it; call protect again, or delete its row from epoch_protected (upgrade step "Protect a table that replaces another" in the changelog of 0.3.0)')
    FROM epoch_unprotected;
    INSERT INTO epoch_protected SELECT tbl_name FROM sqlite_master
    WHERE type = 'trigger' AND name GLOB 'epoch_protect_*'
        AND NOT EXISTS (SELECT 1 FROM epoch_protected AS protected WHERE protected.name = tbl_name)
    GROUP BY tbl_name COLLATE NOCASE HAVING count(*) >= 3;
END;

-- The file has no trust bundle, but a writer admits only the incarnation that it trusts. So
-- `newest_incarnation` follows the latest writer, also downwards. forgetting.sql raises it.
CREATE TRIGGER epoch_trust_follows_new_fence AFTER INSERT ON epoch_fence
WHEN NEW.incarnation < (SELECT newest_incarnation FROM epoch_retention)
BEGIN
    UPDATE epoch_retention SET newest_incarnation = NEW.incarnation, newest_epoch = NEW.epoch;
END;
CREATE TRIGGER epoch_trust_follows_used_fence AFTER UPDATE OF incarnation, epoch, revision ON epoch_fence
WHEN NEW.incarnation < (SELECT newest_incarnation FROM epoch_retention)
BEGIN
    UPDATE epoch_retention SET newest_incarnation = NEW.incarnation, newest_epoch = NEW.epoch;
END;

-- A fence above the trusted incarnation is never forgotten, because its floor would refuse every new
-- scope of the prefix. An error would fail the write that sweeps, so the deletion is skipped.
CREATE TRIGGER epoch_fence_ahead_stays BEFORE DELETE ON epoch_fence
WHEN OLD.incarnation > (SELECT nullif(newest_incarnation, '') FROM epoch_retention)
BEGIN
    SELECT RAISE(IGNORE);
END;
