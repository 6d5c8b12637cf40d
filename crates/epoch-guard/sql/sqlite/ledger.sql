-- The ledger of effects. It has a version of its own, so that programs which know only the guard's
-- tables can share the file. Its other tables are in calls.sql.

CREATE TABLE IF NOT EXISTS epoch_ledger (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    version INTEGER NOT NULL,
    -- Goes back if a backup is restored.
    commits INTEGER NOT NULL
) STRICT;
INSERT OR IGNORE INTO epoch_ledger (only, version, commits) VALUES (1, 1, 0);

CREATE TABLE IF NOT EXISTS epoch_used_proof (
    until_ms INTEGER NOT NULL,
    hash BLOB NOT NULL,
    call TEXT NOT NULL,
    PRIMARY KEY (until_ms, hash)
) STRICT, WITHOUT ROWID;

-- Written only to see that the file can be written.
CREATE TABLE IF NOT EXISTS epoch_ledger_probe (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    filler BLOB NOT NULL
) STRICT;

-- The calls that were answered with an error, and the intents that were reopened. A row stays as long
-- as an intent would, and while its intent is done or has an open call.
CREATE TABLE IF NOT EXISTS epoch_failure (
    scope TEXT NOT NULL,
    -- Empty for calls without one.
    intent TEXT NOT NULL,
    payload BLOB NOT NULL,
    -- Counts the intent's rows and their updates.
    round INTEGER NOT NULL,
    -- NULL if an equal call may be sent.
    outcome BLOB,
    -- The scope's revision when the call last failed and may have acted.
    acted_revision INTEGER,
    failed_at_ms INTEGER NOT NULL,
    is_reopened INTEGER NOT NULL,
    -- That of the last call that may have acted.
    check_request TEXT,
    PRIMARY KEY (scope, intent, payload)
) STRICT;
CREATE INDEX IF NOT EXISTS epoch_failure_by_revision ON epoch_failure (scope, acted_revision);
CREATE INDEX IF NOT EXISTS epoch_failure_by_age ON epoch_failure (failed_at_ms);

-- The headers that a guessed intent id stands for. A row stays while its latest call is open or recorded.
CREATE TABLE IF NOT EXISTS epoch_guessed_headers (
    scope TEXT NOT NULL,
    intent TEXT NOT NULL,
    headers BLOB NOT NULL,
    -- The id under which the latest call with this intent id was sent or replayed, and when.
    latest TEXT NOT NULL,
    used_at_ms INTEGER NOT NULL,
    PRIMARY KEY (scope, intent)
) STRICT;
CREATE INDEX IF NOT EXISTS epoch_guessed_headers_by_age ON epoch_guessed_headers (used_at_ms);
