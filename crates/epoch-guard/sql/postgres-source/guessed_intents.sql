-- Decides whether a gateway's call is a retry, if its intent id was guessed from the payload alone.
--
-- Suppose that a holder writes A, then B, then A again. The second A must be sent, because a replay
-- would report an outcome that B has overwritten. But a successor that runs the job again must get
-- replays for all three writes. So each use ("occurrence") of an intent is numbered. A successor's
-- calls get the stored answers of its predecessor's occurrences, in order, until it writes
-- something new.
--
-- The first occurrence has the intent's own id. Later occurrences have the id STEM#NUMBER, where the
-- stem is a hash of the intent's id. Everything in this file runs under the lock of the scope's fence.

-- What occurrence() needs to know about the order of a scope's calls.
CREATE TABLE epoch_guard.call_order (
    scope text COLLATE "C" PRIMARY KEY,
    -- The stem of the last call that was sent or replayed, or NULL if its intent was not guessed.
    last_stem text COLLATE "C",
    -- The epoch of the last grant that has sent a new call, and the scope's revision before that
    -- grant's first new call.
    sender bigint NOT NULL DEFAULT 0,
    sender_revision bigint NOT NULL DEFAULT 0,
    -- The epoch of the last grant before `sender` that completed a call.
    earlier_writer bigint NOT NULL DEFAULT 0
);

-- One row for each guessed intent. `epoch` identifies the last grant that has used the intent.
-- `first` and `latest` are the first and last occurrence numbers that were assigned to that grant's
-- calls.
CREATE TABLE epoch_guard.guess (
    scope text COLLATE "C",
    stem text COLLATE "C",
    epoch bigint NOT NULL,
    first bigint NOT NULL,
    latest bigint NOT NULL,
    -- The caller's own key for the latest occurrence, and the scope's revision at that occurrence.
    caller_key text,
    revision bigint NOT NULL,
    -- The latest occurrence's intent id, and when it was sent or replayed.
    intent text COLLATE "C",
    used_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (scope, stem)
);

-- Decides which occurrence of its guessed intent this call is, and returns that occurrence's number and
-- id. This mirrors src/sqlite/ledger/guess.rs.
CREATE FUNCTION epoch_guard.occurrence(
    fence epoch_guard.fence, call jsonb, OUT number bigint, OUT intent text
) LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    stem CONSTANT text := call ->> 'stem';
    writer CONSTANT bigint := epoch_guard.last_writer(fence);
    known epoch_guard.guess;
    -- How many completed occurrences the loop below skips. NULL skips them all.
    skips integer := 0;
BEGIN
    SELECT * INTO known FROM epoch_guard.guess g WHERE g.scope = fence.scope AND g.stem = stem;
    number := coalesce(known.latest, 1);
    IF known.epoch = fence.epoch AND (known.caller_key = call ->> 'caller_key' OR EXISTS (
        SELECT FROM epoch_guard.call_order o WHERE o.scope = fence.scope AND o.last_stem = stem)) THEN
        skips := 0;
    ELSIF known.epoch = fence.epoch AND fence.revision <= known.revision + 1
        AND (epoch_guard.live_intent(fence.scope, epoch_guard.occurrence_id(call, number))).revision
            = fence.revision
        AND NOT EXISTS (SELECT FROM epoch_guard.call c WHERE c.scope = fence.scope AND c.resolved IS NULL)
        AND NOT EXISTS (SELECT FROM epoch_guard.failure f
            WHERE f.scope = fence.scope AND f.acted_revision = fence.revision) THEN
        -- Since the latest occurrence, no other call has succeeded or failed, and none is open. So this
        -- call is a retry of that occurrence.
        skips := 0;
    ELSIF writer = fence.epoch OR coalesce(known.epoch, 0) < writer THEN
        skips := NULL;
    ELSIF known.epoch = fence.epoch THEN
        skips := 1;
    ELSE
        number := coalesce(known.first, 1);
    END IF;
    LOOP
        intent := epoch_guard.occurrence_id(call, number);
        EXIT WHEN skips = 0 OR (epoch_guard.live_intent(fence.scope, intent)).intent IS NULL;
        number := number + 1;
        skips := skips - 1;
    END LOOP;
END $$;

CREATE FUNCTION epoch_guard.occurrence_id(call jsonb, number bigint) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE number WHEN 1 THEN call ->> 'intent' ELSE (call ->> 'stem') || '#' || number::text END
$$;

-- Records `call` as the grant's latest call. `number` is its occurrence, or NULL if its intent is not
-- guessed.
CREATE FUNCTION epoch_guard.record_order(
    fence epoch_guard.fence, call jsonb, number bigint, is_sent boolean
) RETURNS void LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    stem CONSTANT text := call ->> 'stem';
    known epoch_guard.call_order;
    -- Whether the call repeats an occurrence that was tried without success. Such a call does not count
    -- as a new write.
    was_tried CONSTANT boolean := number IS NOT NULL AND EXISTS (
        SELECT FROM epoch_guard.guess g WHERE g.scope = fence.scope AND g.stem = stem
            AND g.epoch >= epoch_guard.last_writer(fence) AND (number <= g.latest OR EXISTS (
                SELECT FROM epoch_guard.failure f
                WHERE f.scope = fence.scope AND f.intent = epoch_guard.occurrence_id(call, number))));
BEGIN
    SELECT * INTO known FROM epoch_guard.call_order o WHERE o.scope = fence.scope;
    IF is_sent AND NOT was_tried AND known.sender IS DISTINCT FROM fence.epoch THEN
        INSERT INTO epoch_guard.call_order
        VALUES (fence.scope, stem, fence.epoch, fence.revision, epoch_guard.last_writer(fence))
        ON CONFLICT ON CONSTRAINT call_order_pkey DO UPDATE SET last_stem = stem, sender = fence.epoch,
            sender_revision = fence.revision, earlier_writer = excluded.earlier_writer;
    ELSIF known.last_stem IS DISTINCT FROM stem THEN
        INSERT INTO epoch_guard.call_order VALUES (fence.scope, stem)
        ON CONFLICT ON CONSTRAINT call_order_pkey DO UPDATE SET last_stem = stem;
    END IF;
    IF number IS NULL THEN
        RETURN;
    END IF;
    INSERT INTO epoch_guard.guess AS g
    VALUES (fence.scope, stem, fence.epoch, number, number, call ->> 'caller_key', fence.revision,
        epoch_guard.occurrence_id(call, number))
    ON CONFLICT ON CONSTRAINT guess_pkey DO UPDATE
    SET first = CASE g.epoch WHEN fence.epoch THEN g.first ELSE number END,
        epoch = fence.epoch, latest = number, caller_key = excluded.caller_key, revision = fence.revision,
        intent = excluded.intent, used_at = excluded.used_at;
END $$;

-- Returns the epoch of the last grant that completed a call in the scope, or 0.
CREATE FUNCTION epoch_guard.last_writer(fence epoch_guard.fence) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce((
        SELECT CASE WHEN fence.revision > o.sender_revision THEN o.sender ELSE o.earlier_writer END
        FROM epoch_guard.call_order o WHERE o.scope = fence.scope), 0);
END $$;
