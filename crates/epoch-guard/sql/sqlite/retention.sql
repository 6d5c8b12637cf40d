-- The lifetime of intents. A writer adds this to a file that lacks it. The version in epoch_meta
-- stays, so older programs keep working, and the triggers bind them too.

CREATE TABLE epoch_retention (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    -- NULL until someone sets a lifetime.
    chosen_intent_age_ms INTEGER CHECK (chosen_intent_age_ms > 0),
    intent_age_ms INTEGER GENERATED ALWAYS AS (coalesce(chosen_intent_age_ms, 604800000)),
    -- A writer sweeps by storing its time here.
    swept_at_ms INTEGER NOT NULL DEFAULT 0,
    -- The highest fence, once forgetting.sql is installed. An epoch is the cluster's time << 10.
    newest_incarnation TEXT NOT NULL DEFAULT '',
    newest_epoch INTEGER NOT NULL DEFAULT 0,
    -- The time that both the writer's clock and the cluster's had reached at the last sweep.
    agreed_ms INTEGER NOT NULL DEFAULT 0
) STRICT;
INSERT INTO epoch_retention (only) VALUES (1);

-- Empty until forgetting.sql is installed.
CREATE TABLE epoch_prefix (
    prefix TEXT NOT NULL PRIMARY KEY,
    -- NULL once forgetting has stopped.
    after_ms INTEGER CHECK (after_ms > 0),
    -- The highest fence that was deleted. The defaults are below every certificate.
    floor_incarnation TEXT NOT NULL DEFAULT '',
    floor_epoch INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID;

CREATE INDEX epoch_intent_by_age ON epoch_intent (recorded_at_ms);

-- What one sweep deletes. A write adds at most one intent, so a backlog shrinks.
--
-- Each batch, here and in forgetting.sql, is a view that names its index, and is changed row by
-- row. With `WHERE ... IN`, SQLite would scan the table for good after an ANALYZE of a young file.
CREATE VIEW epoch_expired AS
SELECT rowid AS place FROM epoch_intent INDEXED BY epoch_intent_by_age
WHERE recorded_at_ms <= (SELECT swept_at_ms - intent_age_ms FROM epoch_retention)
ORDER BY recorded_at_ms LIMIT 64;
CREATE TRIGGER epoch_expire INSTEAD OF DELETE ON epoch_expired BEGIN
    DELETE FROM epoch_intent WHERE rowid = OLD.place;
END;

CREATE TRIGGER epoch_sweep_intents AFTER UPDATE OF swept_at_ms ON epoch_retention BEGIN
    DELETE FROM epoch_expired;
    UPDATE epoch_retention SET agreed_ms = min(swept_at_ms, newest_epoch >> 10);
END;

-- Older programs delete by their own age, and past 10,000 in a scope. An error would fail their
-- write, so the row is skipped. They never sweep, which is why SQLite's clock counts too.
CREATE TRIGGER epoch_intent_stays BEFORE DELETE ON epoch_intent
WHEN OLD.recorded_at_ms > (
    SELECT max(swept_at_ms, strftime('%s', 'now') * 1000) - intent_age_ms FROM epoch_retention
)
BEGIN
    SELECT RAISE(IGNORE);
END;

CREATE TRIGGER epoch_intent_added AFTER INSERT ON epoch_intent BEGIN
    UPDATE epoch_fence SET intents = intents + 1 WHERE scope = NEW.scope;
END;
CREATE TRIGGER epoch_intent_deleted AFTER DELETE ON epoch_intent BEGIN
    UPDATE epoch_fence SET intents = max(intents - 1, 0) WHERE scope = OLD.scope;
END;
