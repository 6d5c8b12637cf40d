-- Step 19: for gateways, failed calls, reopened intents, and the headers of guessed ones.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (19, false);

CREATE TABLE epoch_guard.failure (
    scope text COLLATE "C",
    intent text COLLATE "C",
    payload_sha256 bytea,
    round bigint NOT NULL,
    outcome bytea,
    acted_revision bigint,
    failed_at timestamptz NOT NULL,
    used_at timestamptz NOT NULL,
    is_reopened boolean NOT NULL,
    check_request text,
    PRIMARY KEY (scope, intent, payload_sha256)
);
CREATE INDEX ON epoch_guard.failure (scope, acted_revision);

CREATE TABLE epoch_guard.guessed_headers (
    scope text COLLATE "C",
    intent text COLLATE "C",
    headers bytea NOT NULL,
    latest text COLLATE "C" NOT NULL,
    used_at timestamptz NOT NULL,
    PRIMARY KEY (scope, intent)
);

CREATE OR REPLACE VIEW epoch_guard.swept_tables AS
    SELECT t.position, t.target, t.relation, epoch_guard.duration_ms(t.age) AS age_ms
    FROM epoch_guard.config, (SELECT min(after) AS after FROM epoch_guard.forget_rule) shortest, LATERAL (VALUES
        (1, 'intent', 'epoch_guard.intent'::regclass, intent_age),
        (2, 'guess', 'epoch_guard.guess'::regclass, intent_age),
        (3, 'guessed_headers', 'epoch_guard.guessed_headers'::regclass, intent_age),
        (4, 'failure', 'epoch_guard.failure'::regclass, intent_age),
        (5, 'call', 'epoch_guard.call'::regclass, after),
        (6, 'fence', 'epoch_guard.fence'::regclass, after)
    ) t (position, target, relation, age) WHERE t.age IS NOT NULL;

-- Generated from ../postgres-source, which has the comments. Edit only above or below.
SET LOCAL check_function_bodies = off;

CREATE OR REPLACE FUNCTION epoch_guard.allow_gateway(gateway regrole)
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
BEGIN
    PERFORM epoch_guard.allow(gateway);
    EXECUTE format('GRANT SELECT ON epoch_guard.calls TO %1$s;
        GRANT EXECUTE ON FUNCTION epoch_guard.confirm_grant, epoch_guard.try_begin_call,
            epoch_guard.begin_call, epoch_guard.renew_call, epoch_guard.finish_call,
            epoch_guard.resend_call, epoch_guard.probe_ledger, epoch_guard.fail_call,
            epoch_guard.fail_intent, epoch_guard.reopen_intent, epoch_guard.ended_intents,
            epoch_guard.intent_past TO %1$s', gateway);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.by_headers(scope text, call jsonb)
 RETURNS jsonb
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
BEGIN
    IF call ? 'headers' THEN
        PERFORM FROM epoch_guard.guessed_headers h WHERE h.scope = scope AND h.intent = call ->> 'intent'
            AND h.headers <> decode(call ->> 'headers', 'hex');
        IF FOUND THEN
            RETURN call || (call -> 'variant');
        END IF;
    END IF;
    RETURN call;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.continue_pass(swept epoch_guard.swept_tables)
 RETURNS bigint
 LANGUAGE plpgsql
AS $function$
DECLARE
    now_ms CONSTANT bigint := epoch_guard.now_ms();
    period_ms CONSTANT bigint := swept.age_ms / 20;
    pass epoch_guard.sweep_pass := epoch_guard.claim_pass(swept.target);
    config CONSTANT epoch_guard.config := epoch_guard.pinned_config();
BEGIN
    IF pass.next_page IS NULL THEN
        IF now_ms - pass.began_ms BETWEEN 0 AND period_ms - 1 THEN
            RETURN pass.began_ms + period_ms;
        END IF;
        pass.began_ms := now_ms;
        pass.next_page := 0;
    END IF;
    CASE swept.target
        WHEN 'intent' THEN PERFORM epoch_guard.sweep_intents(pass.next_page, config);
        WHEN 'guess' THEN PERFORM epoch_guard.sweep_guesses(pass.next_page, config);
        WHEN 'guessed_headers' THEN PERFORM epoch_guard.sweep_headers(pass.next_page, config);
        WHEN 'failure' THEN PERFORM epoch_guard.sweep_failures(pass.next_page, config);
        WHEN 'call' THEN PERFORM epoch_guard.sweep_calls(pass.next_page);
        WHEN 'fence' THEN PERFORM epoch_guard.sweep_fences(pass.next_page, config);
    END CASE;
    pass.next_page := pass.next_page + epoch_guard.batch_pages();
    IF pass.next_page * current_setting('block_size')::bigint >= pg_relation_size(swept.relation) THEN
        pass.next_page := NULL;
    END IF;
    UPDATE epoch_guard.sweep_pass p SET began_ms = pass.began_ms, next_page = pass.next_page
    WHERE p.target = pass.target;
    RETURN CASE WHEN pass.next_page IS NULL THEN pass.began_ms + period_ms ELSE 0 END;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.decide_call(fence epoch_guard.fence, raised boolean, call jsonb, intent text)
 RETURNS jsonb
 LANGUAGE plpgsql
AS $function$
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

    SELECT * INTO blocker FROM (
        SELECT c.id, c.state = 'in_doubt' AS in_doubt, is_same_request,
            (c.incarnation, c.epoch) <> (fence.incarnation, fence.epoch) AS is_older,
            (c.intent = intent OR (c.state = 'in_doubt' OR intent IS NULL) AND is_same_request)
                IS TRUE AS is_same
        FROM epoch_guard.calls c, epoch_guard.is_same_request(c.payload_sha256, request)
        WHERE c.scope = fence.scope AND c.resolved IS NULL
    ) o WHERE is_older OR is_same OR expected IS NOT NULL ORDER BY is_same DESC, in_doubt DESC LIMIT 1;
    IF blocker.id IS NOT NULL THEN
        RETURN jsonb_build_object('blocked', jsonb_build_object(
            'call', blocker.id, 'in_doubt', blocker.in_doubt, 'raised', raised,
            'is_repeat', blocker.is_same AND NOT blocker.is_older AND (blocker.is_same_request OR blocker.in_doubt)));
    ELSIF id IS NULL THEN
        RETURN jsonb_build_object('barrier',
            jsonb_build_object('raised', raised, 'revision', fence.revision));
    END IF;
    INSERT INTO epoch_guard.call VALUES (id, fence.scope, fence.incarnation, fence.epoch, fence.holder,
        intent, payload, call ->> 'summary', call ->> 'check', clock_timestamp(),
        clock_timestamp() + (call ->> 'lease_ms')::bigint * interval '1 ms');
    PERFORM epoch_guard.record_use(fence.scope);
    RETURN '"in_flight"';
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.ended_intents(scope text, count_max bigint)
 RETURNS TABLE(intent text, state text, at_ms bigint)
 LANGUAGE sql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
    SELECT * FROM (
        SELECT DISTINCT ON (e.intent) e.intent, e.state, epoch_guard.to_ms(e.ended_at) AS at_ms FROM (
            SELECT i.intent, 'done' AS state, i.recorded_at AS ended_at FROM epoch_guard.intent i WHERE i.scope = $1
            UNION ALL
            SELECT f.intent, 'failed', f.failed_at FROM epoch_guard.failure f
            WHERE f.scope = $1 AND f.intent <> '' AND f.outcome IS NOT NULL
        ) e WHERE epoch_guard.is_live(e.ended_at) ORDER BY e.intent, e.state, e.ended_at DESC
    ) latest ORDER BY latest.at_ms DESC, latest.intent LIMIT $2
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.fail_call(id uuid, outcome bytea)
 RETURNS TABLE(revision bigint, corrected boolean)
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
AS $function$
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
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.fail_intent(scope text, intent text, outcome bytea, may_have_acted boolean)
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
AS $function$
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
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.failed_outcome(scope text, intent text, request bytea, addressed bytea)
 RETURNS bytea
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
BEGIN
    RETURN (SELECT CASE WHEN f.payload_sha256 IN (request, addressed) THEN f.outcome ELSE '' END
        FROM epoch_guard.failure f
        WHERE f.scope = scope AND f.intent = intent AND f.outcome IS NOT NULL
            AND epoch_guard.is_same_request(f.payload_sha256, request) AND epoch_guard.is_live(f.failed_at)
        ORDER BY f.payload_sha256 IN (request, addressed) DESC LIMIT 1);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.has_open_call(scope text, intent text)
 RETURNS boolean
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
BEGIN
    RETURN EXISTS (SELECT FROM epoch_guard.call c WHERE c.scope = scope AND c.resolved IS NULL AND c.intent = intent);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.intent_past(scope text, intent text, check_start text)
 RETURNS TABLE(round bigint, may_have_acted boolean, is_used boolean)
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
BEGIN
    RETURN QUERY SELECT coalesce(max(f.round), 0), coalesce(bool_or(f.is_reopened OR f.acted_revision IS NOT NULL), false)
        AND $2 <> '' OR EXISTS (SELECT FROM epoch_guard.failure o WHERE o.scope = $1 AND starts_with(o.check_request, $3)),
        (epoch_guard.live_intent($1, $2)).intent IS NOT NULL OR epoch_guard.has_open_call($1, $2)
    FROM epoch_guard.failure f WHERE f.scope = $1 AND f.intent = $2;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.intent_reused(done epoch_guard.intent, request bytea)
 RETURNS jsonb
 LANGUAGE sql
AS $function$
    SELECT jsonb_set(epoch_guard.call_refused('INTENT_REUSED',
        CASE WHEN epoch_guard.is_same_request(done.payload_sha256, request)
        THEN 'this request was made before under this intent id, but to another upstream or with other '
            || 'credentials; if it is another action, give it another intent id; if it is the same one, '
            || 'do not repeat it, and have the gateway''s operator set `party` or `upstream_name`'
        ELSE 'the intent id was used before with another payload; use a new intent id for a new action' END),
        '{refused,first_outcome_hex}', to_jsonb(encode(coalesce(done.outcome, ''), 'hex')))
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.lock_ledger(scope text)
 RETURNS epoch_guard.fence
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
DECLARE
    fence epoch_guard.fence;
BEGIN
    PERFORM epoch_guard.enter_ledger();
    SELECT * INTO fence FROM epoch_guard.fence f WHERE f.scope = scope FOR UPDATE;
    RETURN fence;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.occurrence(fence epoch_guard.fence, call jsonb, OUT number bigint, OUT intent text)
 RETURNS record
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
DECLARE
    stem CONSTANT text := call ->> 'stem';
    writer CONSTANT bigint := epoch_guard.last_writer(fence);
    known epoch_guard.guess;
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
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.record_failure(fence epoch_guard.fence, intent text, payload bytea, outcome bytea)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
DECLARE
    round CONSTANT bigint := epoch_guard.use_round(fence.scope, intent) + 1;
BEGIN
    INSERT INTO epoch_guard.failure AS f VALUES (fence.scope, intent, payload, round, outcome,
        CASE WHEN outcome IS NOT NULL THEN fence.revision END, now(), now(), false, NULL)
    ON CONFLICT ON CONSTRAINT failure_pkey DO UPDATE SET round = round, outcome = outcome, failed_at = now(),
        used_at = now(), acted_revision = coalesce(excluded.acted_revision, f.acted_revision);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.record_headers(scope text, asked text, latest text, call jsonb)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
BEGIN
    IF call ? 'headers' THEN
        INSERT INTO epoch_guard.guessed_headers VALUES (scope, asked, decode(call ->> 'headers', 'hex'), latest, now())
        ON CONFLICT ON CONSTRAINT guessed_headers_pkey DO UPDATE SET latest = latest, used_at = now();
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.record_order(fence epoch_guard.fence, call jsonb, number bigint, is_sent boolean)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
DECLARE
    stem CONSTANT text := call ->> 'stem';
    known epoch_guard.call_order;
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
END $function$;

CREATE OR REPLACE PROCEDURE epoch_guard.refill()
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $procedure$
BEGIN
    CALL epoch_guard.refill_15();
    INSERT INTO epoch_guard.migration VALUES (16, false) ON CONFLICT DO NOTHING;
    INSERT INTO epoch_guard.migration VALUES (17, false) ON CONFLICT DO NOTHING;
    INSERT INTO epoch_guard.migration VALUES (18, false) ON CONFLICT DO NOTHING;
    INSERT INTO epoch_guard.migration VALUES (19, false) ON CONFLICT DO NOTHING;
END $procedure$;

CREATE OR REPLACE FUNCTION epoch_guard.reopen_intent(scope text, intent text, id uuid, resolver text, note text)
 RETURNS text
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
AS $function$
#variable_conflict use_variable
DECLARE
    fence CONSTANT epoch_guard.fence := epoch_guard.lock_ledger(scope);
    done CONSTANT epoch_guard.intent := epoch_guard.live_intent(scope, intent);
    payload CONSTANT bytea := coalesce(done.payload_sha256, (
        SELECT f.payload_sha256 FROM epoch_guard.failure f WHERE f.scope = scope AND f.intent = intent
            AND f.outcome IS NOT NULL AND epoch_guard.is_live(f.failed_at) LIMIT 1), (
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
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.sweep()
 RETURNS boolean
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
 SET lock_timeout TO '50'
AS $function$
DECLARE
    next_ms bigint := epoch_guard.now_ms() + 60000;
    swept epoch_guard.swept_tables;
BEGIN
    IF NOT pg_try_advisory_xact_lock(epoch_guard.mark('sweep')) THEN
        RETURN true;
    END IF;
    LOCK epoch_guard.intent, epoch_guard.guess, epoch_guard.call, epoch_guard.fence, epoch_guard.call_order,
        epoch_guard.proof, epoch_guard.guessed_headers, epoch_guard.failure IN ROW EXCLUSIVE MODE NOWAIT;
    FOR swept IN SELECT * FROM epoch_guard.swept_tables ORDER BY position LOOP
        next_ms := least(next_ms, epoch_guard.continue_pass(swept));
    END LOOP;
    RETURN setval('epoch_guard.next_sweep_ms', next_ms) = 0;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.sweep_failures(page bigint, config epoch_guard.config)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    expired CONSTANT timestamptz := epoch_guard.ago(config.intent_age);
BEGIN
    DELETE FROM epoch_guard.failure WHERE ctid = ANY (ARRAY(
        SELECT f.ctid FROM epoch_guard.failure f
        WHERE epoch_guard.is_in_batch(f.ctid, page) AND f.used_at <= expired
            AND (epoch_guard.live_intent(f.scope, f.intent)).intent IS NULL
            AND NOT epoch_guard.has_open_call(f.scope, f.intent)
        FOR UPDATE SKIP LOCKED));
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.sweep_headers(page bigint, config epoch_guard.config)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    expired CONSTANT timestamptz := epoch_guard.ago(config.intent_age);
BEGIN
    DELETE FROM epoch_guard.guessed_headers WHERE ctid = ANY (ARRAY(
        SELECT h.ctid FROM epoch_guard.guessed_headers h
        WHERE epoch_guard.is_in_batch(h.ctid, page) AND h.used_at <= expired
            AND (epoch_guard.live_intent(h.scope, h.latest)).intent IS NULL
            AND NOT epoch_guard.has_open_call(h.scope, h.latest)
        FOR UPDATE SKIP LOCKED));
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.try_begin_call(certificate text, scope text, call jsonb)
 RETURNS jsonb
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
AS $function$
#variable_conflict use_variable
DECLARE
    is_guessed CONSTANT boolean := call ->> 'stem' IS NOT NULL;
    asked CONSTANT text := call ->> 'intent';
    intent text := epoch_guard.by_headers(scope, call) ->> 'intent';
    recorded bytea := CASE WHEN NOT is_guessed THEN (epoch_guard.live_intent(scope, intent)).payload_sha256 END;
    locked record;
    number bigint;
    begun jsonb;
BEGIN
    IF (encode(recorded, 'hex') IN (call ->> 'payload_sha256', call ->> 'addressed')) IS NOT TRUE THEN
        recorded := '';
    END IF;
    SELECT * INTO locked FROM epoch_guard.lock_fence(
        certificate, scope, 'write', epoch_guard.pinned_config(), intent, recorded, at_once => false);
    IF locked.raised IS NULL THEN
        RETURN NULL;
    END IF;
    call := epoch_guard.by_headers(scope, call);
    intent := call ->> 'intent';
    IF is_guessed THEN
        SELECT o.number, o.intent INTO number, intent FROM epoch_guard.occurrence(locked.fence, call) o;
    END IF;
    begun := epoch_guard.decide_call(locked.fence, locked.raised, call, intent);
    IF begun = '"in_flight"' OR begun ? 'replay' THEN
        PERFORM epoch_guard.record_order(locked.fence, call, number, begun = '"in_flight"');
        PERFORM epoch_guard.record_headers(scope, asked, intent, call);
    END IF;
    IF epoch_guard.is_sweep_due() THEN
        PERFORM epoch_guard.request_sweep();
    END IF;
    IF is_guessed OR call ? 'replays_failures' THEN
        RETURN jsonb_build_object('begun', begun, 'intent', intent, 'round', epoch_guard.use_round(scope, intent));
    END IF;
    RETURN begun;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.use_round(scope text, intent text)
 RETURNS bigint
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
DECLARE
    latest bigint;
BEGIN
    WITH used AS (
        UPDATE epoch_guard.failure f SET used_at = now() WHERE f.scope = scope AND f.intent = intent RETURNING f.round
    ) SELECT coalesce(max(used.round), 0) INTO latest FROM used;
    RETURN latest;
END $function$;

SET LOCAL check_function_bodies = DEFAULT;
DO $$
BEGIN
    PERFORM epoch_guard.allow_gateway(a.grantee::regrole)
    FROM epoch_guard.objects o, aclexplode(o.acl) a
    WHERE o.name = 'begin_call' AND a.grantee NOT IN (0, o.owner);
END $$;
-- End of the generated part.

CALL epoch_guard.set_privileges();
COMMIT;
