-- Step 16: what a gateway may replay, and what it may send again. src/ledger.rs describes both.
--
-- A gateway that was written for step 13 gives none of the new fields, and gets the same answers.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (16, false);

-- These two are those of sql/sqlite/ledger.sql, which explains their columns.
CREATE TABLE epoch_guard.call_order (
    scope text COLLATE "C" PRIMARY KEY,
    last_stem text COLLATE "C",
    sender bigint NOT NULL DEFAULT 0,
    sender_revision bigint NOT NULL DEFAULT 0,
    earlier_writer bigint NOT NULL DEFAULT 0
);

CREATE TABLE epoch_guard.guess (
    scope text COLLATE "C",
    stem text COLLATE "C",
    epoch bigint NOT NULL,
    first bigint NOT NULL,
    latest bigint NOT NULL,
    caller_key text,
    revision bigint NOT NULL,
    PRIMARY KEY (scope, stem)
);
CREATE INDEX ON epoch_guard.guess (scope, revision);

CREATE TABLE epoch_guard.ledger_probe (
    single boolean PRIMARY KEY CHECK (single),
    probed_at timestamptz NOT NULL
);

-- The epoch of the last grant that has a done call in the scope, or 0.
CREATE FUNCTION epoch_guard.last_writer(fence epoch_guard.fence) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce((
        SELECT CASE WHEN fence.revision > o.sender_revision THEN o.sender ELSE o.earlier_writer END
        FROM epoch_guard.call_order o WHERE o.scope = fence.scope), 0);
END $$;

-- Which occurrence of a guessed intent the call is. It repeats src/sqlite/ledger/guess.rs.
CREATE FUNCTION epoch_guard.occurrence(
    fence epoch_guard.fence, call jsonb, OUT number bigint, OUT intent text
) LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    stem CONSTANT text := call ->> 'stem';
    writer CONSTANT bigint := epoch_guard.last_writer(fence);
    known epoch_guard.guess;
    -- How many occurrences that are done it passes over. NULL for all.
    skips integer := 0;
BEGIN
    SELECT * INTO known FROM epoch_guard.guess g WHERE g.scope = fence.scope AND g.stem = stem;
    number := coalesce(known.latest, 1);
    IF known.epoch = fence.epoch AND (known.caller_key = call ->> 'caller_key' OR EXISTS (
        SELECT FROM epoch_guard.call_order o WHERE o.scope = fence.scope AND o.last_stem = stem)) THEN
        skips := 0;
    ELSIF known.epoch = fence.epoch AND fence.revision <= known.revision + 1
        AND EXISTS (SELECT FROM epoch_guard.intent i WHERE i.scope = fence.scope AND i.revision = fence.revision
            AND i.intent = (CASE number WHEN 1 THEN call ->> 'intent' ELSE stem || '#' || number END))
        AND NOT EXISTS (SELECT FROM epoch_guard.call c WHERE c.scope = fence.scope AND c.resolved IS NULL) THEN
        -- None of the calls that came between is done or open.
        skips := 0;
    ELSIF writer = fence.epoch OR coalesce(known.epoch, 0) < writer THEN
        skips := NULL;
    ELSIF known.epoch = fence.epoch THEN
        skips := 1;
    ELSE
        number := coalesce(known.first, 1);
    END IF;
    LOOP
        intent := CASE number WHEN 1 THEN call ->> 'intent' ELSE stem || '#' || number END;
        EXIT WHEN skips = 0 OR NOT EXISTS (
            SELECT FROM epoch_guard.intent i WHERE i.scope = fence.scope AND i.intent = intent);
        number := number + 1;
        skips := skips - 1;
    END LOOP;
END $$;

-- Records that the grant's latest call is this one. `number` is NULL unless its intent is guessed.
CREATE FUNCTION epoch_guard.record_order(
    fence epoch_guard.fence, call jsonb, number bigint, is_sent boolean
) RETURNS void LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    stem CONSTANT text := call ->> 'stem';
    known epoch_guard.call_order;
    kept bigint;
BEGIN
    SELECT * INTO known FROM epoch_guard.call_order o WHERE o.scope = fence.scope;
    IF is_sent AND known.sender IS DISTINCT FROM fence.epoch THEN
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
    VALUES (fence.scope, stem, fence.epoch, number, number, call ->> 'caller_key', fence.revision)
    ON CONFLICT ON CONSTRAINT guess_pkey DO UPDATE
    SET first = CASE g.epoch WHEN fence.epoch THEN g.first ELSE number END,
        epoch = fence.epoch, latest = number, caller_key = excluded.caller_key, revision = fence.revision;
    kept := (epoch_guard.pinned_config()).intents_per_scope;
    DELETE FROM epoch_guard.guess g WHERE g.scope = fence.scope AND g.revision < fence.revision - kept;
END $$;

-- The first half of a stored digest stands for the request, whoever it went to.
CREATE FUNCTION epoch_guard.is_same_request(one bytea, other bytea) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT pg_catalog.substr(one, 1, 16) OPERATOR(pg_catalog.=) pg_catalog.substr(other, 1, 16)
$$;

-- Whether another call has used the proof. Otherwise it is this call's from now on.
CREATE FUNCTION epoch_guard.is_proof_used(call jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    id CONSTANT uuid := call ->> 'id';
BEGIN
    IF call ->> 'proof' IS NULL THEN
        RETURN false;
    END IF;
    -- Ten minutes late, because the gateways' clocks decide when a proof has expired.
    DELETE FROM epoch_guard.used_proof u WHERE u.ctid = ANY (ARRAY(
        SELECT o.ctid FROM epoch_guard.used_proof o
        WHERE o.until_ms < epoch_guard.to_ms(now()) - 600000 LIMIT 8 FOR UPDATE SKIP LOCKED));
    INSERT INTO epoch_guard.used_proof AS u
    VALUES ((call ->> 'proof_until_ms')::bigint, decode(call ->> 'proof', 'hex'), id)
    ON CONFLICT ON CONSTRAINT used_proof_pkey DO UPDATE SET call = id WHERE u.call = id;
    RETURN NOT FOUND;
END $$;

-- The decision on a call or a barrier that has passed the fence, which is locked.
CREATE FUNCTION epoch_guard.decide_call(
    fence epoch_guard.fence, raised boolean, call jsonb, intent text
) RETURNS jsonb LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    id CONSTANT uuid := call ->> 'id';
    request CONSTANT bytea := decode(call ->> 'payload_sha256', 'hex');
    payload CONSTANT bytea := coalesce(decode(call ->> 'addressed', 'hex'), request);
    expected CONSTANT numeric := call ->> 'expected_revision';
    reused CONSTANT text :=
        'the intent id was used before with another payload; use a new intent id for a new action';
    recorded epoch_guard.intent;
    blocker record;
BEGIN
    SELECT * INTO recorded FROM epoch_guard.intent i WHERE i.scope = fence.scope AND i.intent = intent;
    IF epoch_guard.is_proof_used(call) THEN
        RETURN epoch_guard.call_refused('CERTIFICATE_INVALID',
            'the proof was used before; make a fresh one, with a new jti, for every request');
    ELSIF id IS NOT NULL AND fence.holder IS NULL THEN
        RETURN epoch_guard.call_refused('CERTIFICATE_INVALID',
            'the certificate has no holder, and is good for barriers only');
    ELSIF recorded.payload_sha256 IN (payload, request) THEN
        RETURN jsonb_build_object('replay', jsonb_build_object(
            'revision', recorded.revision, 'outcome_hex', encode(recorded.outcome, 'hex')));
    ELSIF epoch_guard.is_same_request(recorded.payload_sha256, request) THEN
        RETURN epoch_guard.call_refused('INTENT_REUSED',
            'this request was made before under this intent id, but to another upstream or with other '
            || 'credentials; if it is another action, give it another intent id; if it is the same one, '
            || 'do not repeat it, and have the gateway''s operator set `party` or `upstream_name`');
    ELSIF recorded.intent IS NOT NULL THEN
        RETURN epoch_guard.call_refused('INTENT_REUSED', reused);
    ELSIF expected <> fence.revision THEN
        RETURN epoch_guard.call_refused('REVISION_MISMATCH', format('the content is at revision %s, '
            || 'not %s; read again and redo the change on what is there', fence.revision, expected));
    END IF;

    -- The open call that this one must not overtake or repeat.
    SELECT * INTO blocker FROM (
        SELECT c.id, c.state = 'in_doubt' AS in_doubt, is_same_request,
            (c.incarnation, c.epoch) <> (fence.incarnation, fence.epoch) AS is_older,
            (c.intent = intent OR (c.state = 'in_doubt' OR intent IS NULL) AND is_same_request)
                IS TRUE AS is_same
        FROM epoch_guard.calls c, epoch_guard.is_same_request(c.payload_sha256, request)
        WHERE c.scope = fence.scope AND c.resolved IS NULL
    ) o WHERE is_older OR is_same OR expected IS NOT NULL ORDER BY is_same DESC, in_doubt DESC LIMIT 1;
    IF blocker.is_same AND NOT (blocker.is_same_request OR blocker.in_doubt OR blocker.is_older) THEN
        RETURN epoch_guard.call_refused('INTENT_REUSED', reused);
    ELSIF blocker.id IS NOT NULL THEN
        RETURN jsonb_build_object('blocked', jsonb_build_object(
            'call', blocker.id, 'in_doubt', blocker.in_doubt,
            'is_repeat', blocker.is_same AND NOT blocker.is_older, 'raised', raised));
    ELSIF id IS NULL THEN
        RETURN jsonb_build_object('barrier',
            jsonb_build_object('raised', raised, 'revision', fence.revision));
    END IF;
    INSERT INTO epoch_guard.call VALUES (id, fence.scope, fence.incarnation, fence.epoch, fence.holder,
        intent, payload, call ->> 'summary', call ->> 'check', clock_timestamp(),
        clock_timestamp() + (call ->> 'lease_ms')::bigint * interval '1 ms');
    RETURN '"in_flight"';
END $$;

-- begin_call() with the owner's rights. NULL if the wait for the lock ran out. For a guessed intent,
-- the decision comes under `begun`, beside the `intent` of its occurrence.
CREATE OR REPLACE FUNCTION epoch_guard.try_begin_call(certificate text, scope text, call jsonb)
RETURNS jsonb LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    is_guessed CONSTANT boolean := call ->> 'stem' IS NOT NULL;
    intent text := call ->> 'intent';
    -- Only for telling a superseded caller that its intent took effect. No guess can tell that.
    recorded CONSTANT bytea := (
        SELECT i.payload_sha256 FROM epoch_guard.intent i
        WHERE i.scope = scope AND i.intent = intent AND NOT is_guessed
            AND encode(i.payload_sha256, 'hex') IN (call ->> 'payload_sha256', call ->> 'addressed'));
    locked record;
    number bigint;
    begun jsonb;
BEGIN
    SELECT * INTO locked FROM epoch_guard.lock_fence(
        certificate, scope, 'write', epoch_guard.pinned_config(), intent, coalesce(recorded, ''));
    IF locked.raised IS NULL THEN
        RETURN NULL;
    END IF;
    IF is_guessed THEN
        SELECT o.number, o.intent INTO number, intent FROM epoch_guard.occurrence(locked.fence, call) o;
    END IF;
    begun := epoch_guard.decide_call(locked.fence, locked.raised, call, intent);
    IF begun = '"in_flight"' OR begun ? 'replay' THEN
        PERFORM epoch_guard.record_order(locked.fence, call, number, begun = '"in_flight"');
    END IF;
    RETURN CASE WHEN is_guessed THEN jsonb_build_object('begun', begun, 'intent', intent) ELSE begun END;
END $$;

-- Whether an open call may be sent again. Its owner gives its id twice. Anyone else takes it over
-- under `new_id`, and only while it is in doubt.
CREATE FUNCTION epoch_guard.resend_call(
    id uuid, new_id uuid, intent text, payload bytea, check_request text, within_ms bigint, lease_ms bigint
) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM epoch_guard.enter_ledger();
    UPDATE epoch_guard.call c SET id = new_id, cause = CASE WHEN id = new_id THEN c.cause END,
        doubt_at = CASE WHEN id = new_id AND c.cause IS NOT NULL THEN c.doubt_at
            ELSE clock_timestamp() + lease_ms * interval '1 ms' END
    WHERE c.id = id AND c.resolved IS NULL
        AND c.payload_sha256 = payload AND c.check_request = check_request
        AND c.begun_at + within_ms * interval '1 ms' > clock_timestamp()
        AND (id = new_id OR c.intent = intent AND (c.cause IS NOT NULL OR c.doubt_at <= clock_timestamp()));
    RETURN FOUND;
END $$;

-- Fails, or hangs, where a call's commit would: on a read-only server, or without its standby.
CREATE FUNCTION epoch_guard.probe_ledger() RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.enter_ledger();
    INSERT INTO epoch_guard.ledger_probe VALUES (true, now())
    ON CONFLICT (single) DO UPDATE SET probed_at = now();
$$;

-- Makes the role a writer that may also use the ledger.
CREATE OR REPLACE FUNCTION epoch_guard.allow_gateway(gateway regrole) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM epoch_guard.allow(gateway);
    EXECUTE format('GRANT SELECT ON epoch_guard.calls TO %1$s;
        GRANT EXECUTE ON FUNCTION epoch_guard.confirm_grant, epoch_guard.try_begin_call,
            epoch_guard.begin_call, epoch_guard.renew_call, epoch_guard.finish_call,
            epoch_guard.resend_call, epoch_guard.probe_ledger TO %1$s', gateway);
END $$;

-- Today's gateways get the new functions.
DO $$
BEGIN
    PERFORM epoch_guard.allow_gateway(a.grantee::regrole)
    FROM epoch_guard.objects o, aclexplode(o.acl) a
    WHERE o.name = 'begin_call' AND a.grantee NOT IN (0, o.owner);
END $$;

ALTER PROCEDURE epoch_guard.refill RENAME TO refill_15;
CREATE PROCEDURE epoch_guard.refill() LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    CALL epoch_guard.refill_15();
    INSERT INTO epoch_guard.migration VALUES (16, false) ON CONFLICT DO NOTHING;
END $$;

CALL epoch_guard.set_privileges();
COMMIT;
