-- The per-scope tables of the gateway's ledger. A file that forgets scopes has these tables even
-- without a ledger, so that its triggers see the calls of a gateway that is added later.

-- Open calls, and calls that were resolved after a doubt. A call is deleted when the gateway that
-- began it finishes it.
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
    -- When the call starts to count as in doubt. Its gateway keeps postponing this while the call
    -- is in flight.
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

-- The order of a scope's calls, for deciding whether a call with a guessed intent id is a retry.
CREATE TABLE IF NOT EXISTS epoch_call_order (
    scope TEXT NOT NULL PRIMARY KEY,
    -- The stem of the last call that was sent or replayed, or NULL if its intent was not guessed.
    last_stem TEXT,
    -- The epoch of the last grant that has sent a call, and the scope's revision before that
    -- grant's first call.
    sender INTEGER NOT NULL DEFAULT 0,
    sender_revision INTEGER NOT NULL DEFAULT 0,
    -- The epoch of the last grant before `sender` that completed a call.
    earlier_writer INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID;

-- One row for each guessed intent. `epoch` is the last grant that has used the intent, and `first` and
-- `latest` are the range of occurrences that this grant got.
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

-- Deletes old guesses when an intent is deleted. A guess must stay for as long as any intent that was
-- derived from it, and such an intent can have a later revision than the guess. So the trigger keeps the
-- guesses of the last 10,000 revisions, which allows for overlapping calls. It also reads epoch_call, to
-- keep the guess of a call that was in doubt for longer.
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
