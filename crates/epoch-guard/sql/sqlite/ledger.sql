-- The ledger in which a gateway records its calls. It has its own version, so that programs that
-- know only the guard's tables can share the file. Its table of calls is in calls.sql.

CREATE TABLE IF NOT EXISTS epoch_ledger (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    version INTEGER NOT NULL,
    -- A count of the ledger's commits. If it goes back, a backup was restored.
    commits INTEGER NOT NULL
) STRICT;
INSERT OR IGNORE INTO epoch_ledger (only, version, commits) VALUES (1, 1, 0);

CREATE TABLE IF NOT EXISTS epoch_used_proof (
    until_ms INTEGER NOT NULL,
    hash BLOB NOT NULL,
    call TEXT NOT NULL,
    PRIMARY KEY (until_ms, hash)
) STRICT, WITHOUT ROWID;

-- A row that is written only to test that the file is writable.
CREATE TABLE IF NOT EXISTS epoch_ledger_probe (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    filler BLOB NOT NULL
) STRICT;

-- This table records the calls that failed, and the intents that were reopened. A row is kept for the
-- lifetime of intents. It is kept longer while its intent is done or has an open call.
CREATE TABLE IF NOT EXISTS epoch_failure (
    scope TEXT NOT NULL,
    -- The intent id, or '' for a call without an intent.
    intent TEXT NOT NULL,
    payload BLOB NOT NULL,
    -- The intent's round after this failure. Each failure or reopening of the intent adds 1.
    round INTEGER NOT NULL,
    -- The error to replay to an equal call, or NULL if an equal call may be sent again.
    outcome BLOB,
    -- The scope's revision at the time of the last failed call that may have had an effect.
    acted_revision INTEGER,
    failed_at_ms INTEGER NOT NULL,
    is_reopened INTEGER NOT NULL,
    -- The `check_request` of the last failed call on which the upstream may have acted.
    check_request TEXT,
    PRIMARY KEY (scope, intent, payload)
) STRICT;
CREATE INDEX IF NOT EXISTS epoch_failure_by_age ON epoch_failure (failed_at_ms);
