-- Calls that were answered with an error, and intents that are opened again. It repeats
-- src/sqlite/ledger/failure.rs.
--
-- Invariant: a failure is never stored as an intent, which every other writer takes for a success.
-- And an intent's round does not change while one of its calls is open: that call may be sent again,
-- and with another key it would take effect twice. So rows change only under the lock of the fence.
-- Nor does the round fall while the intent is done: a reopening would return to a key that was used.

CREATE TABLE epoch_guard.failure (
    scope text COLLATE "C",
    -- Empty for calls without one.
    intent text COLLATE "C",
    payload_sha256 bytea,
    -- Counts the intent's rows and their updates.
    round bigint NOT NULL,
    -- NULL if an equal call may be sent.
    outcome bytea,
    -- The scope's revision when the call last failed and may have acted.
    acted_revision bigint,
    failed_at timestamptz NOT NULL,
    -- When a call of the intent last came.
    used_at timestamptz NOT NULL,
    is_reopened boolean NOT NULL,
    -- That of the last call that may have acted.
    check_request text,
    PRIMARY KEY (scope, intent, payload_sha256)
);
CREATE INDEX ON epoch_guard.failure (scope, acted_revision);

-- Ends a call as failed. It may have acted if it has an `outcome`. No row comes back if it has ended before.
CREATE FUNCTION epoch_guard.fail_call(id uuid, outcome bytea) RETURNS TABLE (revision bigint, corrected boolean)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    bytes_max CONSTANT integer := (epoch_guard.pinned_config()).outcome_bytes;
    fence CONSTANT epoch_guard.fence :=
        epoch_guard.lock_ledger((SELECT c.scope FROM epoch_guard.call c WHERE c.id = id));
    failed epoch_guard.call;
BEGIN
    SELECT * INTO failed FROM epoch_guard.call c WHERE c.id = id AND c.resolved IS NULL FOR UPDATE;
    IF FOUND AND fence.scope IS NOT NULL THEN
        IF outcome IS NOT NULL AND (failed.intent IS NULL OR length(outcome) > bytes_max) THEN
            outcome := '';
        END IF;
        PERFORM epoch_guard.record_failure(fence, coalesce(failed.intent, ''),
            CASE WHEN failed.intent IS NULL THEN '' ELSE failed.payload_sha256 END, outcome);
        IF outcome IS NOT NULL AND failed.check_request IS NOT NULL THEN
            UPDATE epoch_guard.failure f SET check_request = failed.check_request
            WHERE f.scope = fence.scope AND f.intent = coalesce(failed.intent, '')
                AND f.payload_sha256 IN (failed.payload_sha256, '');
        END IF;
    END IF;
    RETURN QUERY SELECT * FROM epoch_guard.finish_call(id, NULL, NULL, NULL, NULL);
END $$;

-- Records a done intent as failed, if it still has this outcome. The scope's revision stays.
CREATE FUNCTION epoch_guard.fail_intent(scope text, intent text, outcome bytea, may_have_acted boolean)
RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    fence CONSTANT epoch_guard.fence := epoch_guard.lock_ledger(scope);
    done CONSTANT epoch_guard.intent := epoch_guard.live_intent(scope, intent);
BEGIN
    IF done.outcome = outcome THEN
        DELETE FROM epoch_guard.intent i WHERE i.scope = scope AND i.number = done.number;
        PERFORM epoch_guard.record_failure(fence, intent, done.payload_sha256,
            CASE WHEN may_have_acted THEN outcome END);
    END IF;
END $$;

-- Forgets how an intent has ended, and lists that among the resolved calls under `id`. Returns now,
-- not_found or still_open.
CREATE FUNCTION epoch_guard.reopen_intent(scope text, intent text, id uuid, resolver text, note text)
RETURNS text LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    fence CONSTANT epoch_guard.fence := epoch_guard.lock_ledger(scope);
    done CONSTANT epoch_guard.intent := epoch_guard.live_intent(scope, intent);
    payload CONSTANT bytea := coalesce(done.payload_sha256, (
        SELECT f.payload_sha256 FROM epoch_guard.failure f WHERE f.scope = scope AND f.intent = intent
            AND f.outcome IS NOT NULL AND epoch_guard.is_live(f.failed_at) LIMIT 1), (
        -- An upstream may keep the answer that has caused a doubt under its key.
        SELECT c.payload_sha256 FROM epoch_guard.call c WHERE c.scope = scope AND c.intent = intent LIMIT 1));
BEGIN
    IF epoch_guard.has_open_call(scope, intent) THEN
        RETURN 'still_open';
    ELSIF payload IS NULL OR fence.scope IS NULL THEN
        RETURN 'not_found';
    END IF;
    DELETE FROM epoch_guard.intent i WHERE i.scope = scope AND i.number = done.number;
    PERFORM epoch_guard.record_failure(fence, intent, payload, NULL);
    UPDATE epoch_guard.failure f SET outcome = NULL, is_reopened = true WHERE f.scope = scope AND f.intent = intent;
    INSERT INTO epoch_guard.call VALUES (id, scope, fence.incarnation, fence.epoch, coalesce(fence.holder, ''),
        intent, payload, format('reopen a %s intent', CASE WHEN done.intent IS NULL THEN 'failed' ELSE 'done' END),
        NULL, now(), now(), NULL, 'not_done', resolver, now(), note);
    PERFORM epoch_guard.record_use(scope);
    RETURN 'now';
END $$;

-- A scope's done and failed intents, the newest first.
CREATE FUNCTION epoch_guard.ended_intents(scope text, count_max bigint)
RETURNS TABLE (intent text, state text, at_ms bigint)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM (
        SELECT DISTINCT ON (e.intent) e.intent, e.state, epoch_guard.to_ms(e.ended_at) AS at_ms FROM (
            SELECT i.intent, 'done' AS state, i.recorded_at AS ended_at FROM epoch_guard.intent i WHERE i.scope = $1
            UNION ALL
            SELECT f.intent, 'failed', f.failed_at FROM epoch_guard.failure f
            WHERE f.scope = $1 AND f.intent <> '' AND f.outcome IS NOT NULL
        ) e WHERE epoch_guard.is_live(e.ended_at) ORDER BY e.intent, e.state, e.ended_at DESC
    ) latest ORDER BY latest.at_ms DESC, latest.intent LIMIT $2
$$;

-- An intent's round, whether an earlier call of it may have had an effect, and whether one is done or open.
-- A failed call of another intent counts too, if its check begins with `check_start`.
CREATE FUNCTION epoch_guard.intent_past(scope text, intent text, check_start text)
RETURNS TABLE (round bigint, may_have_acted boolean, is_used boolean)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT coalesce(max(f.round), 0), coalesce(bool_or(f.is_reopened OR f.acted_revision IS NOT NULL), false)
        AND $2 <> '' OR EXISTS (SELECT FROM epoch_guard.failure o WHERE o.scope = $1 AND starts_with(o.check_request, $3)),
        (epoch_guard.live_intent($1, $2)).intent IS NOT NULL OR epoch_guard.has_open_call($1, $2)
    FROM epoch_guard.failure f WHERE f.scope = $1 AND f.intent = $2;
END $$;

-- Locks a scope's fence, for a change of its calls or intents.
CREATE FUNCTION epoch_guard.lock_ledger(scope text) RETURNS epoch_guard.fence LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    fence epoch_guard.fence;
BEGIN
    PERFORM epoch_guard.enter_ledger();
    SELECT * INTO fence FROM epoch_guard.fence f WHERE f.scope = scope FOR UPDATE;
    RETURN fence;
END $$;

-- Ends the intent's round. The call may have acted if it has an `outcome`.
CREATE FUNCTION epoch_guard.record_failure(fence epoch_guard.fence, intent text, payload bytea, outcome bytea)
RETURNS void LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    round CONSTANT bigint := epoch_guard.use_round(fence.scope, intent) + 1;
BEGIN
    INSERT INTO epoch_guard.failure AS f VALUES (fence.scope, intent, payload, round, outcome,
        CASE WHEN outcome IS NOT NULL THEN fence.revision END, now(), now(), false, NULL)
    ON CONFLICT ON CONSTRAINT failure_pkey DO UPDATE SET round = round, outcome = outcome, failed_at = now(),
        used_at = now(), acted_revision = coalesce(excluded.acted_revision, f.acted_revision);
END $$;

-- The intent's round. Updating its rows stops a sweep whose snapshot is older than the call.
CREATE FUNCTION epoch_guard.use_round(scope text, intent text) RETURNS bigint LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    latest bigint;
BEGIN
    WITH used AS (
        UPDATE epoch_guard.failure f SET used_at = now() WHERE f.scope = scope AND f.intent = intent RETURNING f.round
    ) SELECT coalesce(max(used.round), 0) INTO latest FROM used;
    RETURN latest;
END $$;

-- The answer to a failed call with the same request, if that may have acted. It is empty unless the
-- call had the same addressee too.
CREATE FUNCTION epoch_guard.failed_outcome(scope text, intent text, request bytea, addressed bytea) RETURNS bytea
LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN
    RETURN (SELECT CASE WHEN f.payload_sha256 IN (request, addressed) THEN f.outcome ELSE '' END
        FROM epoch_guard.failure f
        WHERE f.scope = scope AND f.intent = intent AND f.outcome IS NOT NULL
            AND epoch_guard.is_same_request(f.payload_sha256, request) AND epoch_guard.is_live(f.failed_at)
        ORDER BY f.payload_sha256 IN (request, addressed) DESC LIMIT 1);
END $$;

CREATE FUNCTION epoch_guard.has_open_call(scope text, intent text) RETURNS boolean LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN
    RETURN EXISTS (SELECT FROM epoch_guard.call c WHERE c.scope = scope AND c.resolved IS NULL AND c.intent = intent);
END $$;

-- Deletes the expired failures of one batch (sweep.sql).
CREATE FUNCTION epoch_guard.sweep_failures(page bigint, config epoch_guard.config) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    expired CONSTANT timestamptz := epoch_guard.ago(config.intent_age);
BEGIN
    DELETE FROM epoch_guard.failure WHERE ctid = ANY (ARRAY(
        SELECT f.ctid FROM epoch_guard.failure f
        WHERE epoch_guard.is_in_batch(f.ctid, page) AND f.used_at <= expired
            AND (epoch_guard.live_intent(f.scope, f.intent)).intent IS NULL
            AND NOT epoch_guard.has_open_call(f.scope, f.intent)
        FOR UPDATE SKIP LOCKED));
END $$;
