-- Creates the guard's tables. Their triggers keep any statement from lowering a fence, even a statement
-- that a bug in the guard sends. epoch_admission has a row only inside a guarded transaction, so no
-- other connection ever sees that row.

CREATE TABLE epoch_meta (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    version INTEGER NOT NULL
) STRICT;

CREATE TABLE epoch_fence (
    scope TEXT NOT NULL PRIMARY KEY,
    incarnation TEXT NOT NULL,
    epoch INTEGER NOT NULL CHECK (epoch BETWEEN 1 AND 9007199254740991),
    log_group INTEGER NOT NULL,
    log_term INTEGER NOT NULL,
    log_leader INTEGER NOT NULL,
    log_index INTEGER NOT NULL,
    log_offset INTEGER NOT NULL,
    holder TEXT,
    grant_hash TEXT,
    revision INTEGER NOT NULL DEFAULT 0,
    intents INTEGER NOT NULL DEFAULT 0 CHECK (intents >= 0),
    raised_at_ms INTEGER NOT NULL,
    CHECK ((holder IS NULL) = (grant_hash IS NULL))
) STRICT;

CREATE TRIGGER epoch_fence_stays BEFORE DELETE ON epoch_fence BEGIN
    SELECT RAISE(ABORT, 'epoch guard: a fence outlives the data it guards');
END;
CREATE TRIGGER epoch_fence_rises BEFORE UPDATE ON epoch_fence
WHEN NEW.scope <> OLD.scope OR NEW.revision < OLD.revision
    OR (NEW.incarnation, NEW.epoch) < (OLD.incarnation, OLD.epoch)
BEGIN
    SELECT RAISE(ABORT, 'epoch guard: a fence only rises');
END;
CREATE TRIGGER epoch_fence_is_not_replaced BEFORE INSERT ON epoch_fence
WHEN EXISTS (
    SELECT 1 FROM epoch_fence AS old WHERE old.scope = NEW.scope
        AND (NEW.incarnation, NEW.epoch) < (old.incarnation, old.epoch)
)
BEGIN
    SELECT RAISE(ABORT, 'epoch guard: a fence only rises');
END;

CREATE TABLE epoch_intent (
    scope TEXT NOT NULL,
    intent TEXT NOT NULL,
    payload BLOB NOT NULL CHECK (length(payload) = 32),
    outcome BLOB NOT NULL,
    revision INTEGER NOT NULL,
    epoch INTEGER NOT NULL,
    recorded_at_ms INTEGER NOT NULL,
    PRIMARY KEY (scope, intent)
) STRICT;
CREATE UNIQUE INDEX epoch_intent_by_revision ON epoch_intent (scope, revision);

CREATE TABLE epoch_refusal (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    at_ms INTEGER NOT NULL,
    operation TEXT NOT NULL,
    scope TEXT NOT NULL,
    reason TEXT NOT NULL,
    message TEXT NOT NULL,
    holder TEXT,
    incarnation TEXT,
    epoch INTEGER,
    intent TEXT
) STRICT;

CREATE TABLE epoch_admission (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    scope TEXT NOT NULL
) STRICT;

INSERT INTO epoch_meta (only, version) VALUES (1, 1);
