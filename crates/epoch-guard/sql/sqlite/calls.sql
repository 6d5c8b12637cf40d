-- The calls in the gateway's ledger. A file that has a rule for deleting unused scopes
-- gets this table even if it has no ledger. That way, the triggers that delete scopes will see
-- the calls of a gateway that is added later.

-- The open calls, and the calls that were in doubt and have been resolved. If the gateway that
-- began a call also finishes it, the call's row is deleted.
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
    -- The time from which the call counts as in doubt. While the call is in flight, its gateway
    -- keeps postponing this time.
    doubt_at_ms INTEGER NOT NULL,
    cause TEXT,
    resolved TEXT CHECK (resolved IN ('done', 'not_done')),
    resolved_by TEXT,
    resolved_at_ms INTEGER,
    note TEXT
) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS epoch_call_open ON epoch_call (scope) WHERE resolved IS NULL;
CREATE INDEX IF NOT EXISTS epoch_call_resolutions ON epoch_call (scope, resolved_at_ms)
WHERE resolved IS NOT NULL;
