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
