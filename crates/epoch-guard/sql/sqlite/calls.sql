-- The per-scope tables of the gateway's ledger. A file that has a rule for deleting unused scopes
-- gets these tables even if it has no ledger. That way, the triggers that delete scopes will see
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

-- This table tracks the order of a scope's calls. The ledger uses it to decide whether a call is a
-- retry, if the call's intent id is guessed (derived from the request).
CREATE TABLE IF NOT EXISTS epoch_call_order (
    scope TEXT NOT NULL PRIMARY KEY,
    -- The stem (the part that all occurrences share) of the intent id of the last call that was
    -- sent or replayed. NULL if that id was not guessed from the request.
    last_stem TEXT,
    -- The epoch of the last grant that has sent a call, and the scope's revision before that
    -- grant's first call.
    sender INTEGER NOT NULL DEFAULT 0,
    sender_revision INTEGER NOT NULL DEFAULT 0,
    -- The epoch of the last grant before `sender` that completed a call.
    earlier_writer INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID;

-- One row for each guessed intent, which is an intent whose id is derived from the request. Its
-- uses are numbered, and are called occurrences. `epoch` is the last grant that has used the
-- intent. That grant got the occurrences from `first` to `latest`.
CREATE TABLE IF NOT EXISTS epoch_guess (
    scope TEXT NOT NULL,
    stem TEXT NOT NULL,
    epoch INTEGER NOT NULL,
    first INTEGER NOT NULL,
    latest INTEGER NOT NULL,
    caller_key TEXT,
    -- The scope's revision at the latest occurrence.
    revision INTEGER NOT NULL,
    PRIMARY KEY (scope, stem)
) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS epoch_guess_by_revision ON epoch_guess (scope, revision);

-- Deletes old rows of epoch_guess when an intent is deleted. Such a row must stay for as long as
-- any intent that was derived from it, and that intent can have a later revision than the row. So
-- the trigger keeps the rows of the last 10,000 revisions, which allows for overlapping calls. A
-- call in doubt can stay open for longer than that, so the trigger deletes nothing while the scope
-- has an open call. It also keeps the rows if a call that was resolved later was open when the
-- deleted intent was recorded, unless the scope has no intents left.
CREATE TRIGGER IF NOT EXISTS epoch_guess_expires AFTER DELETE ON epoch_intent
WHEN EXISTS (SELECT 1 FROM epoch_guess WHERE scope = OLD.scope)
    AND NOT EXISTS (SELECT 1 FROM epoch_call WHERE scope = OLD.scope AND resolved IS NULL)
BEGIN
    DELETE FROM epoch_guess WHERE scope = OLD.scope AND revision < CASE
        WHEN NOT EXISTS (SELECT 1 FROM epoch_intent WHERE scope = OLD.scope) THEN 9223372036854775807
        WHEN NOT EXISTS (
            SELECT 1 FROM epoch_call WHERE scope = OLD.scope AND resolved IS NOT NULL
                AND begun_at_ms <= OLD.recorded_at_ms AND resolved_at_ms > OLD.recorded_at_ms
        ) THEN OLD.revision - 10000
    END;
END;
