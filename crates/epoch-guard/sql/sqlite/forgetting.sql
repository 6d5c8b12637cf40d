-- Deletes ("forgets") unused scopes. When the first rule for forgetting is set in a file, calls.sql
-- and then this script are run on that file.
--
-- Invariant: the statement that deletes a fence raises its prefix's floor to that fence's epoch,
-- and no fence is created at or below a floor. So a late write is refused even if clocks are wrong.
-- A rule's age only serves to keep the floor below the grants that are still in use.

-- The last use of each scope that a rule covers.
CREATE TABLE epoch_use (
    scope TEXT NOT NULL PRIMARY KEY,
    -- The longest prefix of the scope that has a rule.
    prefix TEXT NOT NULL,
    -- Each use of the scope sets this column to NULL, and the next sweep fills in the time of that
    -- sweep. The time of the use itself is unknown, because a writer that predates this script does
    -- not pass it to the triggers.
    used_at_ms INTEGER
) STRICT, WITHOUT ROWID;
CREATE INDEX epoch_use_by_age ON epoch_use (prefix, used_at_ms);

-- The next batch of scopes that have been unused for their rule's age. A scope appears only after
-- all intents up to its last use have been swept. CROSS JOIN fixes the join order, so that SQLite
-- uses the index.
CREATE VIEW epoch_idle AS
SELECT used.scope,
    EXISTS (SELECT 1 FROM epoch_intent WHERE scope = used.scope)
        OR EXISTS (SELECT 1 FROM epoch_call WHERE scope = used.scope AND resolved IS NULL) AS is_needed
FROM epoch_prefix AS rule CROSS JOIN epoch_use AS used INDEXED BY epoch_use_by_age
WHERE used.prefix = rule.prefix AND used.used_at_ms <= min(
    (SELECT agreed_ms FROM epoch_retention) - rule.after_ms,
    coalesce((SELECT min(recorded_at_ms) FROM epoch_intent) - 1, 9223372036854775807)
) LIMIT 64;

-- The triggers that enforce and raise the floors.

CREATE TRIGGER epoch_fence_is_above_floor BEFORE INSERT ON epoch_fence
WHEN NOT EXISTS (SELECT 1 FROM epoch_fence WHERE scope = NEW.scope) AND EXISTS (
    SELECT 1 FROM epoch_prefix WHERE substr(NEW.scope, 1, length(prefix)) = prefix
        AND (NEW.incarnation, NEW.epoch) <= (floor_incarnation, floor_epoch)
)
BEGIN
    SELECT RAISE(ABORT, 'epoch guard: EPOCH_SUPERSEDED: scopes of this age are forgotten; acquire again');
END;

DROP TRIGGER epoch_fence_stays;
CREATE TRIGGER epoch_fence_stays BEFORE DELETE ON epoch_fence
WHEN NOT EXISTS (SELECT 1 FROM epoch_idle WHERE scope = OLD.scope AND NOT is_needed)
BEGIN
    SELECT RAISE(ABORT, 'epoch guard: a fence outlives the data it guards');
END;

CREATE TRIGGER epoch_fence_forgotten AFTER DELETE ON epoch_fence BEGIN
    UPDATE epoch_prefix SET floor_incarnation = OLD.incarnation, floor_epoch = OLD.epoch
    WHERE prefix = (SELECT prefix FROM epoch_use WHERE scope = OLD.scope)
        AND (floor_incarnation, floor_epoch) < (OLD.incarnation, OLD.epoch);
    DELETE FROM epoch_use WHERE scope = OLD.scope;
    DELETE FROM epoch_call WHERE scope = OLD.scope AND resolved IS NOT NULL;
END;

CREATE TRIGGER epoch_floor_stays BEFORE DELETE ON epoch_prefix BEGIN
    SELECT RAISE(ABORT, 'epoch guard: a floor outlives its rule');
END;
CREATE TRIGGER epoch_floor_is_not_replaced BEFORE INSERT ON epoch_prefix
WHEN EXISTS (SELECT 1 FROM epoch_prefix WHERE prefix = NEW.prefix)
BEGIN
    SELECT RAISE(ABORT, 'epoch guard: a floor only rises');
END;
CREATE TRIGGER epoch_floor_rises BEFORE UPDATE ON epoch_prefix
WHEN NEW.prefix <> OLD.prefix
    OR (NEW.floor_incarnation, NEW.floor_epoch) < (OLD.floor_incarnation, OLD.floor_epoch)
BEGIN
    SELECT RAISE(ABORT, 'epoch guard: a floor only rises');
END;

-- Track the newest fence and each scope's last use.

UPDATE epoch_retention SET (newest_incarnation, newest_epoch) = (
    SELECT incarnation, epoch FROM epoch_fence ORDER BY incarnation DESC, epoch DESC LIMIT 1
) WHERE EXISTS (SELECT 1 FROM epoch_fence);

CREATE TRIGGER epoch_fence_created AFTER INSERT ON epoch_fence BEGIN
    INSERT INTO epoch_use (scope, prefix)
    SELECT NEW.scope, prefix FROM epoch_prefix
    WHERE after_ms IS NOT NULL AND substr(NEW.scope, 1, length(prefix)) = prefix
    ORDER BY prefix DESC LIMIT 1;
    UPDATE epoch_retention SET newest_incarnation = NEW.incarnation, newest_epoch = NEW.epoch
    WHERE (newest_incarnation, newest_epoch) < (NEW.incarnation, NEW.epoch);
END;
CREATE TRIGGER epoch_fence_used AFTER UPDATE OF incarnation, epoch, revision ON epoch_fence BEGIN
    UPDATE epoch_use SET used_at_ms = NULL WHERE scope = NEW.scope AND used_at_ms IS NOT NULL;
    UPDATE epoch_retention SET newest_incarnation = NEW.incarnation, newest_epoch = NEW.epoch
    WHERE (newest_incarnation, newest_epoch) < (NEW.incarnation, NEW.epoch);
END;
CREATE TRIGGER epoch_call_resolved AFTER UPDATE OF resolved ON epoch_call BEGIN
    UPDATE epoch_use SET used_at_ms = NULL WHERE scope = NEW.scope AND used_at_ms IS NOT NULL;
END;
CREATE TRIGGER epoch_call_closed AFTER DELETE ON epoch_call BEGIN
    UPDATE epoch_use SET used_at_ms = NULL WHERE scope = OLD.scope AND used_at_ms IS NOT NULL;
END;

-- When a rule is added or removed, assigns each affected scope to the longest prefix that has a
-- rule. A scope that had no rule has no known last use, so it counts as used now.
CREATE TRIGGER epoch_rule_changed AFTER UPDATE OF after_ms ON epoch_prefix
WHEN (OLD.after_ms IS NULL) <> (NEW.after_ms IS NULL)
BEGIN
    INSERT INTO epoch_use (scope, prefix)
    SELECT fence.scope, max(rule.prefix) FROM epoch_fence AS fence CROSS JOIN epoch_prefix AS rule
    WHERE fence.scope >= NEW.prefix AND substr(fence.scope, 1, length(NEW.prefix)) = NEW.prefix
        AND rule.after_ms IS NOT NULL AND substr(fence.scope, 1, length(rule.prefix)) = rule.prefix
    GROUP BY fence.scope
    ON CONFLICT (scope) DO UPDATE SET prefix = excluded.prefix;
    DELETE FROM epoch_use WHERE prefix = NEW.prefix AND NEW.after_ms IS NULL;
END;

-- The sweep of scopes, which runs after the sweep of intents.

CREATE TRIGGER epoch_forget INSTEAD OF DELETE ON epoch_idle BEGIN
    -- A scope that still has intents or open calls counts as used again, so that it does not block
    -- the next batch.
    UPDATE epoch_use SET used_at_ms = NULL WHERE scope = OLD.scope AND OLD.is_needed;
    DELETE FROM epoch_fence WHERE scope = OLD.scope AND NOT OLD.is_needed;
END;

CREATE VIEW epoch_undated AS
SELECT scope, used_at_ms
FROM epoch_prefix AS rule CROSS JOIN epoch_use AS used INDEXED BY epoch_use_by_age
WHERE used.prefix = rule.prefix AND used.used_at_ms IS NULL LIMIT 256;
CREATE TRIGGER epoch_date INSTEAD OF UPDATE ON epoch_undated BEGIN
    UPDATE epoch_use SET used_at_ms = NEW.used_at_ms WHERE scope = OLD.scope;
END;

CREATE TRIGGER epoch_sweep_scopes AFTER UPDATE OF agreed_ms ON epoch_retention BEGIN
    DELETE FROM epoch_idle;
    -- Use the later of the writer's clock and the cluster's, so that a scope's last use is never
    -- before its own epoch.
    UPDATE epoch_undated SET used_at_ms = max(NEW.swept_at_ms, NEW.newest_epoch >> 10);
END;
