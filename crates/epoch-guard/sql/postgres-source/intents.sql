-- Intents: the record that lets a retry be replayed.
--
-- Invariant: an intent is replayed for exactly `intent_age`. Every lookup checks the age, so it does
-- not matter when the sweep deletes the row. Only the limit `intents_per_scope`, if the owner sets it,
-- ends an intent earlier.

-- The writes that took effect, by the id that their caller gave them. `number` counts a scope's
-- intents, and `revision` and `outcome` are what a replay returns.
CREATE TABLE epoch_guard.intent (
    scope text COLLATE "C",
    intent text COLLATE "C",
    number bigint NOT NULL,
    revision bigint NOT NULL,
    admitted_by xid8 NOT NULL,
    recorded_at timestamptz NOT NULL,
    payload_sha256 bytea NOT NULL,
    outcome bytea,
    PRIMARY KEY (scope, intent),
    UNIQUE (scope, number)
);

-- Whether a row recorded at this time is younger than `intent_age`. This is a separate function, so
-- that a lookup that finds no row does not read the setting.
CREATE FUNCTION epoch_guard.is_live(recorded_at timestamptz) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN recorded_at > (SELECT epoch_guard.ago(intent_age) FROM epoch_guard.config WHERE single);
END $$;

-- Returns the intent's row, or NULL if it is missing or has expired. Every lookup uses this function.
--
-- If most scopes have one intent, the planner would choose the index on (scope, number), and read all
-- intents of a busy scope. BETWEEN with ORDER BY, and enable_sort off, force it to use the primary key.
CREATE FUNCTION epoch_guard.live_intent(scope text, intent text) RETURNS epoch_guard.intent
LANGUAGE plpgsql STRICT SET enable_sort = off AS $$
#variable_conflict use_variable
DECLARE
    live epoch_guard.intent;
BEGIN
    SELECT * INTO live FROM epoch_guard.intent i
    WHERE i.scope = scope AND i.intent BETWEEN intent AND intent AND epoch_guard.is_live(i.recorded_at)
    ORDER BY i.intent;
    RETURN live;
END $$;

-- Records `fresh`, and returns NULL. If its id has a live row, returns that row instead. The caller has
-- locked the fence.
CREATE FUNCTION epoch_guard.record_intent(fresh epoch_guard.intent) RETURNS epoch_guard.intent
LANGUAGE plpgsql AS $$
DECLARE
    live epoch_guard.intent;
BEGIN
    INSERT INTO epoch_guard.intent SELECT (fresh).* ON CONFLICT ON CONSTRAINT intent_pkey DO NOTHING;
    IF FOUND THEN
        RETURN NULL;
    END IF;
    live := epoch_guard.live_intent(fresh.scope, fresh.intent);
    IF live.intent IS NOT NULL THEN
        RETURN live;
    END IF;
    FOR try IN 1..2 LOOP
        BEGIN
            INSERT INTO epoch_guard.intent SELECT (fresh).* ON CONFLICT ON CONSTRAINT intent_pkey DO UPDATE
            SET number = fresh.number, revision = fresh.revision, admitted_by = fresh.admitted_by,
                recorded_at = fresh.recorded_at, payload_sha256 = fresh.payload_sha256, outcome = fresh.outcome;
            EXIT;
        EXCEPTION WHEN serialization_failure THEN
            -- The insert fails if a sweep has just deleted the old row. In that case a second try
            -- succeeds.
            IF try = 2 THEN
                RAISE;
            END IF;
        END;
    END LOOP;
    RETURN NULL;
END $$;

-- Stores the outcome that replays of the intent return. An upsert finds the row, because a lookup would
-- make SERIALIZABLE writers of neighbouring scopes conflict. The refusal undoes an inserted row.
CREATE FUNCTION epoch_guard.finish(scope text, intent text, outcome bytea) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
#variable_conflict use_variable
DECLARE
    bytes_max CONSTANT integer := (SELECT c.outcome_bytes FROM epoch_guard.config c WHERE c.single);
    number bigint;
BEGIN
    IF length(outcome) > bytes_max THEN
        PERFORM epoch_guard.refuse('TOO_LARGE', 'outcome',
            format('the outcome has %s bytes; at most %s are stored', length(outcome), bytes_max),
            'store less, or raise the setting outcome_bytes');
    END IF;
    INSERT INTO epoch_guard.intent AS i SELECT scope, intent, 0, 0, '0', now(), ''
    WHERE octet_length(scope || intent) <= 1024
    ON CONFLICT ON CONSTRAINT intent_pkey DO UPDATE SET outcome = outcome
    WHERE i.admitted_by = pg_current_xact_id() AND age(i.xmin) <= 0 RETURNING i.number INTO number;
    IF (number > 0) IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'not_admitted',
            format('this transaction has not admitted the intent %s in the scope %s',
                epoch_guard.shown(intent), epoch_guard.shown(scope)),
            'call finish in the transaction of its admit, and not after a replay');
    END IF;
END $$;

-- This variant of finish() takes the outcome as text, and stores it as UTF-8.
CREATE FUNCTION epoch_guard.finish(scope text, intent text, outcome text) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.finish(scope, intent, convert_to(outcome, 'UTF8'))
$$;

-- Deletes up to 128 of a scope's oldest intents, if the scope has more than `intents_per_scope`.
CREATE FUNCTION epoch_guard.forget_intents(scope text, newest bigint, config epoch_guard.config)
RETURNS void LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN
    IF newest > config.intents_per_scope THEN
        DELETE FROM epoch_guard.intent WHERE ctid = ANY (ARRAY(
            SELECT i.ctid FROM epoch_guard.intent i
            WHERE i.scope = scope AND i.number <= newest - config.intents_per_scope
            ORDER BY i.number LIMIT 128 FOR UPDATE SKIP LOCKED));
    END IF;
EXCEPTION WHEN serialization_failure THEN
    -- A sweep has deleted some of these rows since this transaction's snapshot. Ignore that: a later
    -- call deletes the rest.
    RETURN;
END $$;
