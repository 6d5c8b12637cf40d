-- Records gateway calls that failed, and intents that were reopened. This mirrors
-- src/sqlite/ledger/failure.rs.
--
-- Invariant: a failure is never stored in `intent`, because every other writer treats a row there as a
-- success.
--
-- Invariant: an intent's round, from which the gateway derives the upstream's idempotency key, does not
-- change while one of the intent's calls is open. That call may be resent, and under another key it
-- would take effect twice. So these rows change only under the fence's lock. The round also never falls
-- while the intent is done, or reopening the intent would reuse a key.

CREATE TABLE epoch_guard.failure (
    scope text COLLATE "C",
    -- The intent id, or '' for a call without an intent.
    intent text COLLATE "C",
    payload_sha256 bytea,
    -- The intent's round after this failure. Each failure or reopening of the intent adds 1.
    round bigint NOT NULL,
    -- The error to replay to an equal call, or NULL if an equal call may be sent again.
    outcome bytea,
    -- The scope's revision at the last failure after which the upstream may have acted.
    acted_revision bigint,
    failed_at timestamptz NOT NULL,
    -- When the intent was last used by a call.
    used_at timestamptz NOT NULL,
    is_reopened boolean NOT NULL,
    -- The `check_request` of the last failed call that may have had an effect at the upstream.
    check_request text,
    PRIMARY KEY (scope, intent, payload_sha256)
);
CREATE INDEX ON epoch_guard.failure (scope, acted_revision);

-- Ends a call as failed. Pass an `outcome` if the upstream may have acted. Returns no row if the call
-- has already ended.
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

-- Does nothing. Gateways of version 0.2.0 call this to erase a done intent whose answer their route does
-- not count as done. They then replay it.
CREATE FUNCTION epoch_guard.fail_intent(scope text, intent text, outcome bytea, may_have_acted boolean)
RETURNS void LANGUAGE plpgsql AS 'BEGIN END';

-- Clears an intent's outcome, so that it can be sent again, and logs that as a resolved call with this
-- `id`. Returns 'now' on success, else 'not_found' or 'still_open'.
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
        -- An intent can also be reopened if its call was in doubt, because the upstream may have cached
        -- a faulty answer under the call's idempotency key.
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

-- Lists a scope's done and failed intents, the newest first.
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

-- Returns an intent's round, whether an earlier call of the intent may have had an effect, and whether
-- the intent is done or has an open call. `may_have_acted` is also true if any failed call in the scope
-- has a `check_request` that begins with `check_start`.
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

-- Records a failure, and starts the intent's next round. Pass an `outcome` if the upstream may have
-- acted.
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

-- Returns the intent's round, and marks its rows as used. That update keeps a sweep with an older
-- snapshot from deleting them.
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

-- Returns the stored error of an earlier, equal request on which the upstream may have acted, or NULL
-- if there is none. Returns an empty bytea if that request went to another upstream or had other
-- credentials.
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
