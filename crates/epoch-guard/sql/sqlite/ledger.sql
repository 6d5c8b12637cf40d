-- The ledger of effects. It has a version of its own, so that programs which know only the guard's
-- tables can share the file.

CREATE TABLE IF NOT EXISTS epoch_ledger (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    version INTEGER NOT NULL,
    -- Goes back if a backup is restored.
    commits INTEGER NOT NULL
) STRICT;
INSERT OR IGNORE INTO epoch_ledger (only, version, commits) VALUES (1, 1, 0);

-- Open calls, and resolved doubts. A call that its owner finishes is deleted.
CREATE TABLE IF NOT EXISTS epoch_call (
    id TEXT NOT NULL PRIMARY KEY,
    scope TEXT NOT NULL,
    incarnation TEXT NOT NULL,
    epoch INTEGER NOT NULL,
    holder TEXT NOT NULL,
    intent TEXT,
    payload BLOB NOT NULL CHECK (length(payload) = 32),
    summary TEXT NOT NULL,
    check_request TEXT,
    begun_at_ms INTEGER NOT NULL,
    -- The owner keeps moving this ahead while the call is in flight.
    doubt_at_ms INTEGER NOT NULL,
    cause TEXT,
    resolved TEXT CHECK (resolved IN ('done', 'not_done')),
    resolved_by TEXT,
    resolved_at_ms INTEGER,
    note TEXT
) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS epoch_call_open ON epoch_call (scope) WHERE resolved IS NULL;

CREATE TABLE IF NOT EXISTS epoch_used_proof (
    until_ms INTEGER NOT NULL,
    hash BLOB NOT NULL,
    call TEXT NOT NULL,
    PRIMARY KEY (until_ms, hash)
) STRICT, WITHOUT ROWID;

-- The order of a scope's calls, as far as guessed intents need it.
CREATE TABLE IF NOT EXISTS epoch_call_order (
    scope TEXT NOT NULL PRIMARY KEY,
    -- That of the last call that was sent or replayed, if its intent was guessed.
    last_stem TEXT,
    -- The epoch of the last grant that has sent a call, and the revision before its first one.
    sender INTEGER NOT NULL DEFAULT 0,
    sender_revision INTEGER NOT NULL DEFAULT 0,
    -- The epoch of the last grant before the sender that has a done call.
    earlier_writer INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID;

-- For each guessed intent: the last grant that has used it, and which occurrences that grant got.
CREATE TABLE IF NOT EXISTS epoch_guess (
    scope TEXT NOT NULL,
    stem TEXT NOT NULL,
    epoch INTEGER NOT NULL,
    first INTEGER NOT NULL,
    latest INTEGER NOT NULL,
    caller_key TEXT,
    -- The scope's at that time.
    revision INTEGER NOT NULL,
    PRIMARY KEY (scope, stem)
) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS epoch_guess_by_revision ON epoch_guess (scope, revision);

-- Written only to see that the file can be written.
CREATE TABLE IF NOT EXISTS epoch_ledger_probe (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    filler BLOB NOT NULL
) STRICT;
