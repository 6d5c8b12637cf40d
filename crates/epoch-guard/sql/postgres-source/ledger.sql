-- The ledger in which gateways record their calls to upstreams. src/ledger.rs describes it.
--
-- A call to an upstream cannot share a transaction with its fence, so it takes two commits:
-- begin_call() before it is sent, and finish_call() afterwards. The gateway process that has begun
-- a call is the call's owner. A call whose outcome is unknown stays open: it is in doubt.
--
-- Invariant: a scope's calls begin and end under the lock of its fence, and no call of a higher
-- epoch begins while one is open. Otherwise a replaced holder's call could take effect after its
-- successor's.
--
-- Only roles given to allow_gateway() may use the ledger, because they can confirm a grant and resolve
-- a call in doubt. The argument `call` is the JSON object that src/postgres/ledger.rs builds.

-- This table holds the open calls, and the calls that were in doubt and have been resolved. If a call's
-- owner finishes the call, its row is deleted.
CREATE TABLE epoch_guard.call (
    id uuid PRIMARY KEY,
    scope text COLLATE "C" NOT NULL,
    incarnation uuid NOT NULL,
    epoch bigint NOT NULL,
    holder text NOT NULL,
    intent text COLLATE "C",
    payload_sha256 bytea NOT NULL,
    -- These two columns help to resolve a doubt. An operator reads `summary`, and a gateway sends
    -- `check_request` to the upstream.
    summary text NOT NULL,
    check_request text,
    begun_at timestamptz NOT NULL,
    -- The time from which the call counts as in doubt. While the call is in flight, its gateway keeps
    -- postponing this time.
    doubt_at timestamptz NOT NULL,
    -- The reason that the call's gateway gave when it reported the call as in doubt.
    cause text,
    resolved text CHECK (resolved IN ('done', 'not_done')),
    resolved_by text,
    resolved_at timestamptz,
    note text
);
CREATE INDEX ON epoch_guard.call (scope) WHERE resolved IS NULL;

-- The calls with their state: in_flight, in_doubt, done or not_done.
CREATE VIEW epoch_guard.calls AS
    SELECT c.*, coalesce(resolved,
            CASE WHEN cause IS NOT NULL OR doubt_at <= now THEN 'in_doubt' ELSE 'in_flight' END) AS state,
        (extract(epoch FROM begun_at) * 1000)::bigint AS begun_at_ms,
        (extract(epoch FROM resolved_at) * 1000)::bigint AS resolved_at_ms,
        greatest(0, extract(epoch FROM now - doubt_at) * 1000)::bigint AS doubted_ms
    FROM epoch_guard.call c, clock_timestamp() now;

-- This table records the proofs of possession that calls have used, so that no proof is used twice. The
-- gateway verifies the proofs. They are unrelated to the table `proof`.
CREATE TABLE epoch_guard.used_proof (
    until_ms bigint,
    hash bytea,
    call uuid NOT NULL,
    PRIMARY KEY (until_ms, hash)
);

-- The row that probe_ledger() writes to test that commits work.
CREATE TABLE epoch_guard.ledger_probe (
    single boolean PRIMARY KEY CHECK (single),
    probed_at timestamptz NOT NULL
);

-- Decides on a gateway's call, raises the fence, and records the call if it is admitted. Without
-- `call`, this is a barrier. It needs READ COMMITTED, and runs with the caller's rights, as admit()
-- does.
CREATE FUNCTION epoch_guard.begin_call(certificate text, scope text, call jsonb, confirmed text)
RETURNS jsonb LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    begun jsonb := epoch_guard.confirm_grant(certificate, scope, confirmed);
BEGIN
    WHILE begun IS NULL LOOP
        begun := epoch_guard.try_begin_call(certificate, scope, call);
        PERFORM epoch_guard.end_stalled() WHERE begun IS NULL;
    END LOOP;
    RETURN begun;
END $$;

-- Checks whether this grant may have a successor whose fence the database has lost. Returns NULL if
-- that is ruled out. Otherwise returns a challenge: the gateway checks with the cluster that the grant
-- is current, and passes the challenge back as `confirmed`.
--
-- Unlike standing(), this function also suspects a loss after a clean restart, and when the guard was
-- newly installed in an empty database. In both cases, the upstream may have seen earlier writes.
CREATE FUNCTION epoch_guard.confirm_grant(certificate text, scope text, confirmed text) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    config CONSTANT epoch_guard.config := epoch_guard.pinned_config();
    cutoff CONSTANT bigint := epoch_guard.cutoff(config);
    payload CONSTANT jsonb := epoch_guard.unverified(certificate);
    issued CONSTANT bigint := epoch_guard.issued_ms(payload);
    epoch CONSTANT bigint := epoch_guard.as_integer(payload #> '{fence,epoch}');
    opened CONSTANT timestamptz := greatest(pg_postmaster_start_time(),
        (SELECT m.applied_at FROM epoch_guard.migration m WHERE m.version = 13));
BEGIN
    PERFORM epoch_guard.enter_ledger();
    IF issued > greatest(cutoff, epoch_guard.to_ms(opened + config.skew))
        OR (payload ? 'sub' AND payload #>> '{fence,scope}' = scope) IS NOT TRUE
        OR EXISTS (SELECT FROM epoch_guard.proof p WHERE p.scope = scope AND p.epoch = epoch
            AND p.cutoff >= cutoff AND p.start_id = epoch_guard.start_id())
        OR EXISTS (SELECT FROM epoch_guard.fence f WHERE f.scope = scope AND (f.incarnation, f.epoch)
            > (epoch_guard.as_uuid(payload #> '{fence,incarnation}'), epoch)) THEN
        RETURN NULL;
    ELSIF confirmed = epoch_guard.challenge_for(cutoff) THEN
        PERFORM epoch_guard.record_proof(scope, epoch, cutoff);
        RETURN NULL;
    END IF;
    RETURN jsonb_build_object('unconfirmed', jsonb_build_object(
        'challenge', epoch_guard.challenge_for(cutoff),
        'is_recent', issued > greatest(cutoff, epoch_guard.to_ms(opened))));
END $$;

-- The part of begin_call() that needs the owner's rights. Returns NULL if the wait for the fence's lock
-- timed out. Otherwise returns the decision as `begun`, with the intent's `round`. Without the member
-- `replays_failures`, as for a barrier, it returns only the decision.
CREATE FUNCTION epoch_guard.try_begin_call(certificate text, scope text, call jsonb)
RETURNS jsonb LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    intent CONSTANT text := call ->> 'intent';
    -- The digest that is recorded under the intent id. It serves only to tell a superseded caller that
    -- its write took effect.
    recorded bytea := (epoch_guard.live_intent(scope, intent)).payload_sha256;
    locked record;
    begun jsonb;
BEGIN
    -- A gateway of version 0.2.0 sends `stem` if the id is a hash of the request. Under such an id, a
    -- new action would get the replay of an equal one.
    IF call ->> 'stem' IS NOT NULL THEN
        RETURN epoch_guard.call_refused('INVALID_ARGUMENT', 'the route takes its intent from {digest} '
            || '(upgrade step "Remove {digest} from routes" in the changelog of 0.3.0)');
    END IF;
    IF (encode(recorded, 'hex') IN (call ->> 'payload_sha256', call ->> 'addressed')) IS NOT TRUE THEN
        recorded := '';
    END IF;
    SELECT * INTO locked FROM epoch_guard.lock_fence(
        certificate, scope, 'write', epoch_guard.pinned_config(), intent, recorded, at_once => false);
    IF locked.raised IS NULL THEN
        RETURN NULL;
    END IF;
    begun := epoch_guard.decide_call(locked.fence, locked.raised, call, intent);
    IF epoch_guard.is_sweep_due() THEN
        PERFORM epoch_guard.request_commit_work();
    END IF;
    IF call ? 'replays_failures' THEN
        RETURN jsonb_build_object('begun', begun, 'intent', intent, 'round', epoch_guard.use_round(scope, intent));
    END IF;
    RETURN begun;
END $$;

-- Decides on a call or a barrier whose certificate has passed the fence. The caller has locked the
-- fence.
CREATE FUNCTION epoch_guard.decide_call(
    fence epoch_guard.fence, raised boolean, call jsonb, intent text
) RETURNS jsonb LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    id CONSTANT uuid := call ->> 'id';
    request CONSTANT bytea := decode(call ->> 'payload_sha256', 'hex');
    payload CONSTANT bytea := coalesce(decode(call ->> 'addressed', 'hex'), request);
    expected CONSTANT numeric := call ->> 'expected_revision';
    recorded CONSTANT epoch_guard.intent := epoch_guard.live_intent(fence.scope, intent);
    failure bytea;
    blocker record;
BEGIN
    IF epoch_guard.is_proof_used(call) THEN
        RETURN epoch_guard.call_refused('CERTIFICATE_INVALID',
            'the proof was used before; make a fresh one, with a new jti, for every request');
    ELSIF id IS NOT NULL AND fence.holder IS NULL THEN
        RETURN epoch_guard.call_refused('CERTIFICATE_INVALID',
            'the certificate has no holder, and is good for barriers only');
    ELSIF recorded.payload_sha256 IN (payload, request) THEN
        RETURN jsonb_build_object('replay', jsonb_build_object(
            'revision', recorded.revision, 'outcome_hex', encode(recorded.outcome, 'hex')));
    ELSIF recorded.intent IS NOT NULL THEN
        RETURN epoch_guard.intent_reused(recorded, request);
    ELSIF expected <> fence.revision THEN
        RETURN epoch_guard.call_refused('REVISION_MISMATCH', format('the content is at revision %s, '
            || 'not %s; read again and redo the change on what is there', fence.revision, expected));
    END IF;

    IF (call ->> 'replays_failures')::boolean THEN
        failure := epoch_guard.failed_outcome(fence.scope, intent, request, payload);
    END IF;
    IF failure IS NOT NULL THEN
        RETURN jsonb_build_object('replay', jsonb_build_object(
            'revision', fence.revision, 'outcome_hex', encode(failure, 'hex'), 'is_failure', true));
    END IF;

    -- Find an open call that this call must not overtake or repeat. If a call in flight has the same
    -- intent id but a different request, this call is not a repeat, and waits. The id becomes free
    -- again if the call in flight fails.
    SELECT * INTO blocker FROM (
        SELECT c.id, c.state = 'in_doubt' AS in_doubt, is_same_request,
            (c.incarnation, c.epoch) <> (fence.incarnation, fence.epoch) AS is_earlier,
            (c.intent = intent OR (c.state = 'in_doubt' OR intent IS NULL) AND is_same_request)
                IS TRUE AS is_same
        FROM epoch_guard.calls c, epoch_guard.is_same_request(c.payload_sha256, request)
        WHERE c.scope = fence.scope AND c.resolved IS NULL
    ) o WHERE is_earlier OR is_same OR expected IS NOT NULL ORDER BY is_same DESC, in_doubt DESC LIMIT 1;
    IF blocker.id IS NOT NULL THEN
        RETURN jsonb_build_object('blocked', jsonb_build_object(
            'call', blocker.id, 'in_doubt', blocker.in_doubt, 'raised', raised,
            'is_repeat', blocker.is_same AND NOT blocker.is_earlier AND (blocker.is_same_request OR blocker.in_doubt)));
    ELSIF id IS NULL THEN
        RETURN jsonb_build_object('barrier',
            jsonb_build_object('raised', raised, 'revision', fence.revision));
    END IF;
    INSERT INTO epoch_guard.call VALUES (id, fence.scope, fence.incarnation, fence.epoch, fence.holder,
        intent, payload, call ->> 'summary', call ->> 'check', clock_timestamp(),
        clock_timestamp() + (call ->> 'lease_ms')::bigint * interval '1 ms');
    PERFORM epoch_guard.record_use(fence.scope);
    RETURN '"in_flight"';
END $$;

-- Builds the refusal for a call whose intent id was already used with another request or another
-- upstream.
CREATE FUNCTION epoch_guard.intent_reused(done epoch_guard.intent, request bytea) RETURNS jsonb
LANGUAGE sql AS $$
    SELECT jsonb_set(epoch_guard.call_refused('INTENT_REUSED',
        CASE WHEN epoch_guard.is_same_request(done.payload_sha256, request)
        THEN 'this request was made before under this intent id, but to another upstream or with other '
            || 'credentials; if it is another action, give it another intent id; if it is the same one, '
            || 'do not repeat it, and have the gateway''s operator set `party` or `upstream_name`'
        ELSE 'the intent id was used before with another payload; use a new intent id for a new action' END),
        '{refused,first_outcome_hex}', to_jsonb(encode(coalesce(done.outcome, ''), 'hex')))
$$;

-- Marks the scope as used, so that the sweep does not delete it. This updates the fence's row, because
-- a lock alone would not stop a sweep whose snapshot is older than the call.
CREATE FUNCTION epoch_guard.record_use(scope text) RETURNS void LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN
    UPDATE epoch_guard.fence f SET admitted_in = epoch_guard.now_ms(), admitted_by = NULL WHERE f.scope = scope;
END $$;

-- Returns whether another call has used this proof of possession. If not, records the proof as used by
-- this call.
CREATE FUNCTION epoch_guard.is_proof_used(call jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    id CONSTANT uuid := call ->> 'id';
BEGIN
    IF call ->> 'proof' IS NULL THEN
        RETURN false;
    END IF;
    -- Delete some expired proofs. Each proof is kept for ten minutes past its expiry, because the
    -- gateways judge the expiry by their own clocks.
    DELETE FROM epoch_guard.used_proof u WHERE u.ctid = ANY (ARRAY(
        SELECT o.ctid FROM epoch_guard.used_proof o
        WHERE o.until_ms < epoch_guard.to_ms(now()) - 600000 LIMIT 8 FOR UPDATE SKIP LOCKED));
    INSERT INTO epoch_guard.used_proof AS u
    VALUES ((call ->> 'proof_until_ms')::bigint, decode(call ->> 'proof', 'hex'), id)
    ON CONFLICT ON CONSTRAINT used_proof_pkey DO UPDATE SET call = id WHERE u.call = id;
    RETURN NOT FOUND;
END $$;

-- Whether two digests are of the same request. A digest's first 16 bytes cover the request, but not its
-- upstream or credentials.
CREATE FUNCTION epoch_guard.is_same_request(one bytea, other bytea) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT pg_catalog.substr(one, 1, 16) OPERATOR(pg_catalog.=) pg_catalog.substr(other, 1, 16)
$$;

-- Builds a refusal as a return value. An SQL error would roll back a raised fence.
CREATE FUNCTION epoch_guard.call_refused(reason text, message text) RETURNS jsonb LANGUAGE sql AS $$
    SELECT jsonb_build_object('refused', jsonb_build_object('reason', reason, 'message', message))
$$;

-- Keeps a call in flight for another `lease_ms`.
CREATE FUNCTION epoch_guard.renew_call(id uuid, lease_ms bigint) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.enter_ledger();
    UPDATE epoch_guard.call c SET doubt_at = clock_timestamp() + $2 * interval '1 ms'
    WHERE c.id = $1 AND c.cause IS NULL AND c.resolved IS NULL;
$$;

-- Returns whether an open call may be resent, and if so records that. The gateway that began the call
-- passes the same `id` and `new_id`. Any other gateway takes the call over under a new id, which is
-- allowed only while the call is in doubt.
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

-- Records a call's result: done if `outcome` is given, in doubt if `cause` is given, and otherwise not
-- done. With `resolver`, this resolves a call in doubt. Returns no row if nothing changed.
CREATE FUNCTION epoch_guard.finish_call(id uuid, outcome bytea, cause text, resolver text, note text)
RETURNS TABLE (revision bigint, corrected boolean)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    config CONSTANT epoch_guard.config := epoch_guard.pinned_config();
    fence epoch_guard.fence;
    ended epoch_guard.call;
    done epoch_guard.intent;
BEGIN
    fence := epoch_guard.lock_ledger((SELECT c.scope FROM epoch_guard.call c WHERE c.id = id));
    SELECT * INTO ended FROM epoch_guard.call c WHERE c.id = id AND CASE
        WHEN resolver IS NULL THEN c.resolved IS NULL OR c.resolved = 'not_done' AND outcome IS NOT NULL
        ELSE c.resolved IS NULL AND (c.cause IS NOT NULL OR c.doubt_at <= clock_timestamp())
    END FOR UPDATE;
    IF NOT FOUND OR fence.scope IS NULL THEN
        RETURN;
    END IF;
    corrected := ended.resolved IS NOT NULL;
    revision := fence.revision + (outcome IS NOT NULL)::integer;
    IF outcome IS NOT NULL THEN
        IF ended.intent IS NOT NULL THEN
            done := ROW(ended.scope, ended.intent, fence.intents + 1, revision, pg_current_xact_id(),
                clock_timestamp(), ended.payload_sha256,
                CASE WHEN length(outcome) <= config.outcome_bytes THEN outcome END);
            PERFORM epoch_guard.record_intent(done);
        END IF;
        UPDATE epoch_guard.fence f SET revision = revision, intents = coalesce(done.number, f.intents),
            admitted_by = NULL, admitted_in = epoch_guard.now_ms()
        WHERE f.scope = ended.scope;
        IF done.number % 64 = 0 THEN
            PERFORM epoch_guard.forget_intents(ended.scope, done.number, config);
        END IF;
    END IF;
    IF cause IS NOT NULL THEN
        UPDATE epoch_guard.call c SET cause = cause, doubt_at = clock_timestamp() WHERE c.id = id;
    ELSIF resolver IS NOT NULL THEN
        PERFORM epoch_guard.record_use(ended.scope);
        UPDATE epoch_guard.call c SET resolved_by = resolver, note = note, resolved_at = clock_timestamp(),
            resolved = CASE WHEN outcome IS NULL THEN 'not_done' ELSE 'done' END
        WHERE c.id = id;
    ELSIF corrected THEN
        UPDATE epoch_guard.call c SET resolved = 'done',
            note = c.note || ' (resolved as not done, but the upstream answered later)'
        WHERE c.id = id;
    ELSE
        DELETE FROM epoch_guard.call c WHERE c.id = id;
    END IF;
    RETURN NEXT;
END $$;

-- Tests that the ledger can commit. Like a call's commit, this fails on a read-only server, and hangs
-- without a synchronous standby.
CREATE FUNCTION epoch_guard.probe_ledger() RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.enter_ledger();
    INSERT INTO epoch_guard.ledger_probe VALUES (true, now())
    ON CONFLICT (single) DO UPDATE SET probed_at = now();
$$;

-- Sets up a ledger transaction. Its commit is made durable, because the gateway acts on it. A time-out
-- ends the transaction if it stays idle, so that a paused gateway cannot hold locks forever.
CREATE FUNCTION epoch_guard.enter_ledger() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM set_config('idle_in_transaction_session_timeout', '3s', true);
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    PERFORM epoch_guard.make_durable();
END $$;
