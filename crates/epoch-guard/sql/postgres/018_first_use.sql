-- Step 18: a certificate's first use at less cost, and in one statement. The decisions are the same.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (18, false);

CREATE TYPE epoch_guard.addend AS (minus numeric, plus numeric, product numeric);

CREATE TABLE epoch_guard.comb_entry (
    public_key bytea,
    number integer,
    addend epoch_guard.addend NOT NULL,
    PRIMARY KEY (public_key, number)
);

-- Generated from ../postgres-source, which has the comments. Edit only above or below.
SET LOCAL check_function_bodies = off;

CREATE OR REPLACE FUNCTION epoch_guard.addends(key bytea, scalar numeric)
 RETURNS epoch_guard.addend[]
 LANGUAGE plpgsql
 STABLE
AS $function$
DECLARE
    indexes CONSTANT integer[] := epoch_guard.comb(scalar);
    numbers integer[] := '{}';
BEGIN
    FOR c IN REVERSE 7..0 LOOP
        numbers := numbers
            || ARRAY[indexes[c], 256 + indexes[8 + c], 512 + indexes[16 + c], 768 + indexes[24 + c]];
    END LOOP;
    RETURN array_remove(ARRAY(
        SELECT (SELECT e.addend FROM epoch_guard.comb_entry e
            WHERE e.public_key = key AND e.number = wanted.number)
        FROM unnest(numbers) WITH ORDINALITY wanted (number, place) ORDER BY wanted.place), NULL);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.admit_at_once(certificate text, scope text, intent text DEFAULT NULL::text, expected_revision bigint DEFAULT NULL::bigint, payload_sha256 bytea DEFAULT NULL::bytea)
 RETURNS TABLE(replayed boolean, revision bigint, outcome bytea)
 LANGUAGE plpgsql
 SECURITY DEFINER ROWS 1
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET lock_timeout TO '20ms'
AS $function$
DECLARE
    locked record;
    decision record;
BEGIN
    locked := epoch_guard.lock_fence(
        certificate, scope, 'write', epoch_guard.pinned_config(), NULL, NULL, at_once => true);
    IF locked.raised IS NULL THEN
        RETURN;
    END IF;
    -- As admit(), but the fence is locked, and knows the certificate.
    replayed := false;
    revision := CASE WHEN intent IS NULL
        THEN epoch_guard.admit_known(certificate, scope, expected_revision) END;
    IF revision IS NULL THEN
        decision := epoch_guard.try_admit(
            certificate, scope, intent, NULL, expected_revision, payload_sha256);
        replayed := decision.replayed;
        revision := decision.revision;
        outcome := decision.outcome;
    END IF;
    IF revision IS NOT NULL THEN
        RETURN NEXT;
    END IF;
EXCEPTION WHEN OTHERS THEN
    RETURN;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.advance_at_once(certificate text, scope text)
 RETURNS TABLE(raised boolean, incarnation uuid, epoch bigint)
 LANGUAGE plpgsql
 SECURITY DEFINER ROWS 1
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET lock_timeout TO '20ms'
AS $function$
BEGIN
    PERFORM epoch_guard.announce(epoch_guard.mark(sha256(convert_to(certificate, 'UTF8'))));
    RETURN QUERY SELECT l.raised, (l.fence).incarnation, (l.fence).epoch FROM epoch_guard.lock_fence(
        certificate, scope, 'barrier', epoch_guard.pinned_config(), NULL, NULL, at_once => true) l
    WHERE l.raised IS NOT NULL;
EXCEPTION WHEN OTHERS THEN
    RETURN;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.affine(x numeric, y numeric, z numeric)
 RETURNS epoch_guard.point
 LANGUAGE plpgsql
 IMMUTABLE
AS $function$
DECLARE
    p CONSTANT numeric := epoch_guard.field_prime();
    inverse CONSTANT numeric := epoch_guard.field_inverse(z);
BEGIN
    x := (x * inverse % p + p) % p;
    y := (y * inverse % p + p) % p;
    RETURN ROW(x, y, 1, x * y % p)::epoch_guard.point;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.announce_epoch(scope text, epoch bigint)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
BEGIN
    PERFORM epoch_guard.announce(-epoch),
        epoch_guard.announce(epoch_guard.mark(int8send(-epoch) || convert_to(scope, 'UTF8')));
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.as_addends(points epoch_guard.point[])
 RETURNS epoch_guard.addend[]
 LANGUAGE plpgsql
 IMMUTABLE
AS $function$
DECLARE
    last CONSTANT integer := cardinality(points) - 1;
    addends epoch_guard.addend[] := array_fill(NULL::epoch_guard.addend, ARRAY[last + 1], '{0}');
    -- The product of the z before each point.
    earlier numeric[];
    product numeric := 1;
    q epoch_guard.point;
    inverse numeric; half numeric; a numeric; b numeric; c numeric;
BEGIN
    FOR i IN 0..last LOOP
        earlier[i] := product;
        product := product * (points[i]).z; product := epoch_guard.field_reduce(product, 159);
    END LOOP;
    inverse := epoch_guard.field_inverse(2 * product);
    FOR i IN REVERSE last..0 LOOP
        q := points[i];
        half := inverse * earlier[i]; half := epoch_guard.field_reduce(half, 159);
        inverse := inverse * q.z;     inverse := epoch_guard.field_reduce(inverse, 159);
        a := (q.y - q.x) * half; b := (q.y + q.x) * half; c := 2 * epoch_guard.curve_d() * q.t * half;
        addends[i] := ROW(epoch_guard.field_reduce(a, 159), epoch_guard.field_reduce(b, 159),
            epoch_guard.field_reduce(c, 235))::epoch_guard.addend;
    END LOOP;
    RETURN addends;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.await_fence(first epoch_guard.fence, may_end boolean, OUT fence epoch_guard.fence, OUT inserted boolean)
 RETURNS record
 LANGUAGE plpgsql
AS $function$
DECLARE
    lock_timeout CONSTANT text := current_setting('lock_timeout');
    patience interval;
    wait interval;
    share float8;
    taken record;
    stalled text[];
BEGIN
    PERFORM epoch_guard.announce_epoch(first.scope, first.epoch);
    SELECT * INTO fence FROM epoch_guard.fence f WHERE f.scope = first.scope FOR UPDATE SKIP LOCKED;
    IF FOUND THEN
        inserted := false;
        RETURN;
    END IF;
    patience := coalesce((SELECT p.patience FROM epoch_guard.patience p WHERE p.single), '3 seconds');
    -- The caller's own time-outs must not end each of its tries before the patience does.
    wait := least(patience, nullif(lock_timeout::interval, '0') / 2,
        nullif(current_setting('statement_timeout')::interval, '0') / 2);
    -- A short wait first, since most are: pg_locks is not cheap.
    FOREACH share IN ARRAY ARRAY[0.1, 0.9] LOOP
        BEGIN
            PERFORM set_config('lock_timeout', ceil(extract(epoch FROM wait) * 1000 * share)::text, true);
            taken := epoch_guard.take_fence(first);
            fence := taken.fence;
            inserted := taken.inserted;
            PERFORM set_config('lock_timeout', lock_timeout, true);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            inserted := NULL;
            -- Only those that were there for the whole wait, and have presented no higher epoch since.
            stalled := ARRAY(SELECT it FROM unnest(epoch_guard.superseded(first.scope, first.epoch)) it
                WHERE stalled IS NULL OR it = ANY (stalled));
        END;
    END LOOP;
    -- After a shortened wait, the patience counts from the successor's grant.
    IF NOT may_end OR wait < patience
        AND to_timestamp(first.epoch / 1024000.0) + patience > clock_timestamp() THEN
        stalled := '{}';
    END IF;
    -- This works if the guard's owner is a member of pg_signal_backend.
    PERFORM set_config('epochd.stalled',
        CASE WHEN stalled <> '{}' AND epoch_guard.terminate(stalled) THEN '' ELSE stalled::text END, true);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.check_dates(payload jsonb, epoch bigint, config epoch_guard.config)
 RETURNS timestamp with time zone
 LANGUAGE plpgsql
AS $function$
DECLARE
    now CONSTANT timestamptz := clock_timestamp();
    expires CONSTANT timestamptz := epoch_guard.as_time(payload -> 'exp');
    -- An epoch counts 1,024 to the millisecond.
    granted CONSTANT timestamptz := to_timestamp(epoch / 1024000.0);
    until timestamptz := least(expires, epoch_guard.as_time(config.bundle -> 'exp')) + config.skew;
    check_clocks CONSTANT text := 'check the clocks of the cluster and the database';
BEGIN
    IF (expires + config.skew > now) IS NOT TRUE THEN
        PERFORM epoch_guard.reject('expired',
            format('the certificate expired at %s', expires), 'ask the cluster for a fresh certificate');
    END IF;
    IF (greatest(epoch_guard.as_time(payload -> 'iat'), epoch_guard.as_time(payload -> 'nbf'))
        <= now + config.skew) IS NOT TRUE THEN
        PERFORM epoch_guard.reject('future',
            format('the certificate is not valid yet at %s', now), check_clocks);
    END IF;
    IF granted > now + config.max_future THEN
        until := least(until, epoch_guard.as_time(config.statement -> 'exp'));
        IF (until > now AND granted
            <= now + (config.statement #> '{statement,seconds}')::bigint * interval '1 second'
        ) IS NOT TRUE THEN
            PERFORM epoch_guard.reject('future',
                format('epoch %s is of %s, too far ahead', epoch, granted), check_clocks);
        END IF;
    END IF;
    RETURN until;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.comb_sum(s numeric, of_base epoch_guard.point[], k numeric, of_key epoch_guard.point[], OUT x numeric, OUT y numeric)
 RETURNS record
 LANGUAGE plpgsql
 IMMUTABLE
AS $function$
BEGIN
    SELECT total.x, total.y INTO x, y FROM epoch_guard.sum_by_bits(s, k, of_key[1]) total;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.database_cutoff(config epoch_guard.config)
 RETURNS bigint
 LANGUAGE plpgsql
AS $function$
DECLARE
    checked CONSTANT bigint := pg_sequence_last_value('epoch_guard.checked_start');
    due regclass;
    ms bigint;
BEGIN
    IF checked IS DISTINCT FROM epoch_guard.start_id() THEN
        ms := epoch_guard.to_ms(clock_timestamp() + config.skew);
        due := epoch_guard.cutoff_due();
        IF checked = 0 THEN
            -- While rows keep coming, it moves in steps, so that a challenge can be answered.
            ms := ms / 5000 * 5000 + 5000;
            due := CASE WHEN ms <> epoch_guard.last_cutoff(true) THEN due END;
        ELSIF (epoch_guard.copy_id(), epoch_guard.timeline_if_known())
            IN (SELECT * FROM epoch_guard.lineage) THEN
            -- Without a promotion, the fences were lost before the server started.
            ms := epoch_guard.to_ms(pg_postmaster_start_time() + config.skew);
        END IF;
        PERFORM epoch_guard.raise_cutoff(due, ms) WHERE due IS NOT NULL;
        PERFORM setval('epoch_guard.checked_start', epoch_guard.start_id());
    END IF;
    RETURN epoch_guard.last_cutoff(config.trust_failover);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.decide(certificate text, scope text, intent text, payload_sha256 bytea, expected_revision bigint, OUT replayed boolean, OUT revision bigint, OUT outcome bytea)
 RETURNS record
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
DECLARE
    hash CONSTANT bytea := sha256(convert_to(certificate, 'UTF8'));
    locked record;
    raised boolean;
    fence epoch_guard.fence;
    recorded epoch_guard.intent;
    facts jsonb;
BEGIN
    IF intent IS NOT NULL AND NOT epoch_guard.is_name(intent, 256) THEN
        PERFORM epoch_guard.require_name('intent', intent, 256);
    END IF;
    IF NOT epoch_guard.announce_first(epoch_guard.mark(hash)) THEN
        PERFORM epoch_guard.announce(epoch_guard.mark(hash));
    END IF;
    -- As lock_fence() begins, but without reading the settings.
    SELECT * INTO fence FROM epoch_guard.fence f
    WHERE f.scope = scope AND hash = ANY (f.verified) AND f.verified_under = epoch_guard.verified_now()
    FOR UPDATE;
    IF (fence.verified_until > clock_timestamp()) IS NOT TRUE THEN
        SELECT * INTO locked FROM epoch_guard.lock_fence(
            certificate, scope, 'write', epoch_guard.pinned_config(), intent, payload_sha256,
            at_once => false);
        IF locked.raised IS NULL THEN
            RETURN;
        END IF;
        fence := locked.fence;
        raised := locked.raised;
    END IF;
    replayed := false;
    revision := fence.revision + 1;
    IF intent IS NOT NULL THEN
        INSERT INTO epoch_guard.intent VALUES (scope, intent, fence.intents + 1, revision,
            pg_current_xact_id(), clock_timestamp(), payload_sha256)
        ON CONFLICT ON CONSTRAINT intent_pkey DO NOTHING;
        IF NOT FOUND THEN
            recorded := epoch_guard.replace_if_expired(ROW(scope, intent, fence.intents + 1, revision,
                pg_current_xact_id(), clock_timestamp(), payload_sha256, NULL));
        END IF;
    END IF;

    -- A replay comes before the revision check, because the first try has moved the revision on.
    IF fence.holder IS NOT NULL AND recorded.payload_sha256 = payload_sha256 THEN
        replayed := true;
        revision := recorded.revision;
        outcome := recorded.outcome;
        RETURN;
    ELSIF fence.holder IS NULL OR recorded.intent IS NOT NULL
        OR expected_revision <> fence.revision THEN
        facts := jsonb_build_object('operation', 'write', 'scope', scope, 'intent', intent,
            'holder', fence.holder, 'incarnation', fence.incarnation, 'epoch', fence.epoch,
            'raises_fence', raised IS TRUE);
        PERFORM epoch_guard.demand(fence.holder IS NOT NULL, 'holderless',
            'the certificate has no holder, and is good for barriers only',
            'write with the certificate of a grant', facts);
        IF recorded.intent IS NOT NULL THEN
            PERFORM epoch_guard.refuse('INTENT_REUSED', 'intent',
                'the intent id was used before with another payload',
                'use a new intent id for a new action', facts);
        END IF;
        PERFORM epoch_guard.refuse('REVISION_MISMATCH', 'revision',
            format('the content is at revision %s, not %s', fence.revision, expected_revision),
            'read again and redo the change on what is there', facts || jsonb_build_object(
                'expected_revision', expected_revision, 'revision', fence.revision));
    END IF;

    UPDATE epoch_guard.fence f SET revision = revision, admitted_in = epoch_guard.now_ms(),
        intents = f.intents + (intent IS NOT NULL)::integer, admitted_by = pg_current_xact_id()
    WHERE f.scope = scope;
    IF intent IS NOT NULL AND fence.intents % 64 = 63 THEN
        PERFORM epoch_guard.forget_intents(scope, fence.intents + 1, epoch_guard.pinned_config());
    END IF;
    IF epoch_guard.is_sweep_due() THEN
        PERFORM epoch_guard.request_sweep();
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.decode_object(encoded text)
 RETURNS jsonb
 LANGUAGE plpgsql
AS $function$
DECLARE
    decoded text;
    object jsonb;
BEGIN
    BEGIN
        decoded := convert_from(epoch_guard.from_base64url(encoded), 'UTF8');
        object := epoch_guard.plain_json(decoded);
        IF object IS NULL THEN
            object := epoch_guard.strict_json(decoded::json);
        END IF;
    EXCEPTION
        WHEN untranslatable_character THEN
            PERFORM epoch_guard.reject('encoding',
                'a name in it cannot be stored in the encoding ' || getdatabaseencoding(),
                'use a database in UTF8, or other names for the scope and the holder');
        WHEN data_exception OR case_not_found OR statement_too_complex THEN
            object := NULL;
    END;
    IF (jsonb_typeof(object) = 'object') IS NOT TRUE THEN
        PERFORM epoch_guard.reject('malformed',
            'the header or payload is not a JSON object in base64url');
    END IF;
    RETURN object;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.ed25519_verify(key bytea, message bytea, signature bytea)
 RETURNS boolean
 LANGUAGE plpgsql
AS $function$
DECLARE
    l CONSTANT numeric :=
        7237005577332262213973186563042994240857116359379907606001950938285454250989;
    r CONSTANT bytea := substr(signature, 1, 32);
    s numeric;
    k numeric;
    total epoch_guard.point;
BEGIN
    IF length(key) <> 32 OR length(signature) <> 64 THEN
        RETURN false;
    END IF;
    s := epoch_guard.little_endian(substr(signature, 33, 32));
    IF s >= l THEN
        RETURN false;
    END IF;
    k := epoch_guard.little_endian(sha512(r || key || message)) % l;
    total := epoch_guard.sum_by_combs(s, k, key);
    IF total IS NULL THEN
        total := epoch_guard.sum_by_bits(s, k, epoch_guard.negated(epoch_guard.point_decode(key)));
    END IF;
    RETURN (total.y = epoch_guard.little_endian(set_bit(r, 255, 0))
        AND total.x % 2 = get_bit(r, 255)) IS TRUE;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.field_inverse(value numeric)
 RETURNS numeric
 LANGUAGE plpgsql
 IMMUTABLE
AS $function$
DECLARE
    p CONSTANT numeric := epoch_guard.field_prime();
    a numeric := p * 1e80;
    b numeric := (value % p + p) % p * 1e80 + 1;
BEGIN
    WHILE b > 1.5e80 LOOP
        a := a % b;
        IF a < 1.5e80 THEN
            RETURN a - 1e80;
        END IF;
        b := b % a;
    END LOOP;
    RETURN b - 1e80;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.import_bundles(chain jsonb)
 RETURNS boolean
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    old epoch_guard.config := epoch_guard.pinned_config();
    new epoch_guard.config := old;
    signed_text text;
    parts epoch_guard.part[];
    offered jsonb;
BEGIN
    IF jsonb_typeof(chain -> 'bundles') IS DISTINCT FROM 'array'
        OR jsonb_typeof(chain -> 'statements') <> 'array' THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'chain',
            'the chain is not a JSON object with a list "bundles"',
            'give it as `epochctl key bundle` prints it');
    END IF;
    FOR signed_text IN SELECT jsonb_array_elements_text(chain -> 'bundles') LOOP
        parts := epoch_guard.parts_of(signed_text, 'epoch-bundle+jwt');
        offered := epoch_guard.read_bundle(parts[1].payload, old);
        IF new.bundle IS DISTINCT FROM old.bundle
            OR epoch_guard.rank_of(offered) > epoch_guard.rank_of(old.bundle) THEN
            PERFORM epoch_guard.verify_successor(parts, offered, new.bundle, old.root);
            new.bundle := offered;
        ELSE
            PERFORM epoch_guard.demand(
                epoch_guard.rank_of(offered) < epoch_guard.rank_of(old.bundle)
                    OR offered = old.bundle,
                'fork', format('bundle %s differs from the trusted one', offered -> 'sequence'),
                'have the operator check where the bundles came from');
        END IF;
    END LOOP;
    PERFORM epoch_guard.demand(offered IS NULL OR offered = new.bundle, 'rollback',
        format('bundle %s is older than the trusted one', offered -> 'sequence'),
        'fetch the chain again, from the current cluster');
    FOR signed_text IN SELECT jsonb_array_elements_text(chain -> 'statements') LOOP
        new.statement := epoch_guard.later_statement(signed_text, new);
    END LOOP;
    IF (new.bundle, new.statement) IS NOT DISTINCT FROM (old.bundle, old.statement) THEN
        RETURN false;
    END IF;

    new.keys := epoch_guard.keys_of(new.bundle);
    UPDATE epoch_guard.config SET generation = generation + 1, bundle = new.bundle,
        statement = new.statement, keys = new.keys WHERE generation = old.generation;
    IF NOT FOUND THEN
        -- Another import came first.
        RETURN epoch_guard.import_bundles(chain);
    END IF;
    PERFORM epoch_guard.store_comb(epoch_guard.as_32_bytes(value -> 'x')) FROM jsonb_each(new.keys);
    DELETE FROM epoch_guard.comb_entry WHERE public_key <> ALL (epoch_guard.negated_base()
        || ARRAY(SELECT epoch_guard.as_32_bytes(value -> 'x') FROM jsonb_each(new.keys)));
    RETURN true;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.intended_for(object name)
 RETURNS text
 LANGUAGE sql
 IMMUTABLE
AS $function$
    SELECT CASE
        WHEN object IN ('refuse', 'shown', 'require_version', 'protect', 'unprotect', 'scope_sql',
            'table_tree', 'require_admission', 'refuse_change', 'check_statement', 'drop_triggers',
            'protect_again', 'scope_column', 'scope_part', 'scope_number', 'is_exempt', 'override',
            'note_protect', 'note_unprotect', 'note_tables', 'create_triggers', 'is_enforced',
            'given_template', 'enforced_template') THEN 'everyone'
        WHEN object IN ('admit', 'finish', 'advance', 'record_refusal', 'import_bundles',
            'needs_bundles', 'fences', 'refusals', 'challenge', 'admit_known', 'try_admit',
            'try_advance', 'keep_refusal', 'end_stalled', 'terminate', 'is_verified',
            'admit_at_once', 'advance_at_once') THEN 'writers'
    END
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.last_cutoff(trust_failover boolean DEFAULT false)
 RETURNS bigint
 LANGUAGE plpgsql
AS $function$
BEGIN
    RETURN greatest(0, pg_sequence_last_value('epoch_guard.copy_cutoff'),
        CASE WHEN NOT trust_failover THEN pg_sequence_last_value('epoch_guard.recovery_cutoff') END);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.little_endian(bytes bytea)
 RETURNS numeric
 LANGUAGE plpgsql
 IMMUTABLE
AS $function$
DECLARE
    value numeric := 0;
BEGIN
    FOR i IN REVERSE length(bytes) - 4..0 BY 4 LOOP
        value := value * 4294967296 + (get_byte(bytes, i + 3) * 16777216::bigint
            + (get_byte(bytes, i + 2) * 65536 + get_byte(bytes, i + 1) * 256 + get_byte(bytes, i)));
    END LOOP;
    RETURN value;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.lock_fence(certificate text, scope text, operation text, config epoch_guard.config, intent text, payload_sha256 bytea, OUT fence epoch_guard.fence, OUT raised boolean)
 RETURNS record
 LANGUAGE plpgsql
AS $function$
DECLARE
    locked CONSTANT record := epoch_guard.lock_fence(
        certificate, scope, operation, config, intent, payload_sha256, at_once => false);
BEGIN
    fence := locked.fence;
    raised := locked.raised;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.lock_fence(certificate text, scope text, operation text, config epoch_guard.config, intent text, payload_sha256 bytea, at_once boolean, OUT fence epoch_guard.fence, OUT raised boolean)
 RETURNS record
 LANGUAGE plpgsql
 SET jit TO 'off'
AS $function$
#variable_conflict use_variable
DECLARE
    hash CONSTANT bytea := sha256(convert_to(certificate, 'UTF8'));
    -- What was verified before a start of the server is verified again.
    generation CONSTANT bigint := config.generation # epoch_guard.start_id();
    claims epoch_guard.claims;
    payload jsonb;
    answer text;
    cutoff bigint;
    standing text;
    locked record;
    facts jsonb;
    detail jsonb;
    recorded boolean;
BEGIN
    raised := false;
    IF at_once THEN
        SELECT * INTO fence FROM epoch_guard.fence f
        WHERE f.scope = scope AND hash = ANY (f.verified) AND f.verified_under = generation
        FOR UPDATE NOWAIT;
    ELSE
        SELECT * INTO fence FROM epoch_guard.fence f
        WHERE f.scope = scope AND hash = ANY (f.verified) AND f.verified_under = generation
        FOR UPDATE;
    END IF;
    IF fence.verified_until > clock_timestamp() THEN
        RETURN;
    END IF;

    IF NOT epoch_guard.is_name(scope, 512) THEN
        PERFORM epoch_guard.require_name('scope', scope, 512);
    END IF;
    facts := jsonb_build_object('operation', operation, 'scope', scope, 'intent', intent);
    payload := epoch_guard.unverified(certificate);
    answer := epoch_guard.answer_in(payload);
    IF at_once THEN
        -- Before the signature, which would otherwise be verified in vain.
        cutoff := epoch_guard.cutoff(config);
        standing := epoch_guard.standing(payload, config, cutoff);
        IF standing <> 'good' OR epoch_guard.as_time(config.bundle -> 'exp') <= clock_timestamp() THEN
            raised := NULL;
            RETURN;
        END IF;
    END IF;
    -- The challenge in an answer does not count as an audience. standing() checks it.
    IF config.audience IS NULL AND payload #> '{aud,1}' IS NULL THEN
        config.audience := answer;
    END IF;
    BEGIN
        claims := epoch_guard.verify(certificate, config);
    EXCEPTION WHEN SQLSTATE 'ZE000' THEN
        GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
        PERFORM epoch_guard.refuse(detail ->> 'reason', detail ->> 'check', detail ->> 'message',
            detail ->> 'next_step', detail || facts);
    END;
    facts := facts || jsonb_build_object(
        'holder', claims.holder, 'incarnation', claims.incarnation, 'epoch', claims.epoch);
    IF (claims.scope = scope COLLATE "C") IS NOT TRUE THEN
        PERFORM epoch_guard.reject('scope',
            format('the certificate is for the scope %s, the write for %s',
                epoch_guard.shown(claims.scope), epoch_guard.shown(scope)),
            'present the certificate of the scope that you write to', facts);
    END IF;

    IF NOT at_once THEN
        cutoff := epoch_guard.cutoff(config);
        standing := epoch_guard.standing(payload, config, cutoff);
    END IF;
    fence := ROW(scope, NULL, epoch_guard.now_ms(), 0, 0, generation, claims.valid_until, ARRAY[hash],
        claims.incarnation, claims.epoch, clock_timestamp(), claims.origin, claims.holder);
    IF at_once THEN
        PERFORM epoch_guard.announce_epoch(scope, claims.epoch);
        PERFORM FROM epoch_guard.fence f WHERE f.scope = scope FOR UPDATE NOWAIT;
        locked := epoch_guard.take_fence(fence);
    ELSE
        -- A grant that is refused below anyway ends nobody's transaction.
        locked := epoch_guard.await_fence(fence, standing IN ('good', 'restarted'));
    END IF;
    fence := locked.fence;
    raised := locked.inserted;
    IF raised IS NULL THEN
        RETURN;
    END IF;
    IF (claims.valid_until > clock_timestamp()) IS NOT TRUE THEN
        PERFORM epoch_guard.reject('expired',
            'the certificate expired during the wait for the fence',
            'ask the cluster for a fresh certificate', facts);
    END IF;

    IF (claims.incarnation, claims.epoch) < (fence.incarnation, fence.epoch) THEN
        PERFORM epoch_guard.refuse_if_void(claims.incarnation, fence.incarnation, facts);
        recorded := ((epoch_guard.live_intent(scope, intent)).payload_sha256 = payload_sha256) IS TRUE;
        PERFORM epoch_guard.refuse('EPOCH_SUPERSEDED', 'fence',
            format('epoch %s is below the fence at %s', claims.epoch, fence.epoch) || CASE
                WHEN recorded THEN '; this intent took effect before'
                WHEN intent IS NOT NULL THEN '; this intent is not recorded' ELSE '' END,
            'stop and save your work; do not retry',
            facts || jsonb_build_object('fence_epoch', fence.epoch, 'intent_recorded', recorded));
    ELSIF raised OR fence.origin = 'override' THEN
        PERFORM epoch_guard.require_above_floors(claims, facts);
    END IF;
    PERFORM epoch_guard.require_standing(standing, claims, cutoff, facts);
    IF answer IS NOT NULL THEN
        INSERT INTO epoch_guard.proof VALUES (scope, claims.epoch, cutoff, epoch_guard.start_id())
        ON CONFLICT ON CONSTRAINT proof_pkey DO UPDATE
        SET epoch = excluded.epoch, cutoff = excluded.cutoff, start_id = excluded.start_id;
    END IF;
    PERFORM epoch_guard.leave_witness();
    -- A fence that has risen must survive a crash.
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'local', true);
    END IF;
    IF claims.epoch > coalesce(pg_sequence_last_value('epoch_guard.newest_epoch'), 0) THEN
        PERFORM setval('epoch_guard.newest_epoch', claims.epoch);
    END IF;
    IF epoch_guard.is_sweep_due() THEN
        PERFORM epoch_guard.request_sweep();
    END IF;

    IF raised THEN
        RETURN;
    ELSIF (claims.incarnation, claims.epoch) > (fence.incarnation, fence.epoch) THEN
        raised := true;
        UPDATE epoch_guard.fence f SET incarnation = claims.incarnation, epoch = claims.epoch,
            origin = claims.origin, holder = claims.holder, raised_at = clock_timestamp(),
            admitted_by = NULL, verified = ARRAY[hash], verified_under = generation,
            verified_until = claims.valid_until, admitted_in = epoch_guard.now_ms()
        WHERE f.scope = scope RETURNING f.* INTO fence;
    ELSIF (claims.origin, claims.holder) IS DISTINCT FROM (fence.origin, fence.holder) THEN
        PERFORM epoch_guard.refuse('EPOCH_FORKED', 'fork',
            format('epoch %s was admitted here for another grant', claims.epoch),
            'stop and call an operator: disks or machines were rolled back', facts);
    ELSE
        -- Another certificate of the same grant. Up to 16 are kept, until the first one expires.
        IF fence.verified_under <> generation
            OR fence.verified_until <= clock_timestamp() THEN
            fence.verified := '{}';
            fence.verified_until := NULL;
        END IF;
        UPDATE epoch_guard.fence f SET
            verified = hash || (array_remove(fence.verified, hash))[1:15],
            verified_under = generation, admitted_in = epoch_guard.now_ms(),
            verified_until = least(fence.verified_until, claims.valid_until)
        WHERE f.scope = scope RETURNING f.* INTO fence;
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.multiples_of(key bytea)
 RETURNS epoch_guard.point[]
 LANGUAGE plpgsql
AS $function$
BEGIN
    RETURN nullif(ARRAY[epoch_guard.negated(epoch_guard.point_decode(key))], '{NULL}');
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.negated(q epoch_guard.point)
 RETURNS epoch_guard.point
 LANGUAGE sql
 IMMUTABLE STRICT
AS $function$
    SELECT ROW(-q.x, q.y, q.z, -q.t)::epoch_guard.point
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.parts_of(signed_text text, typ text)
 RETURNS epoch_guard.part[]
 LANGUAGE plpgsql
AS $function$
DECLARE
    parts epoch_guard.part[] := '{}';
    compact text;
    pieces text[];
    header jsonb;
    kids text[] := '{}';
BEGIN
    IF (octet_length(signed_text) BETWEEN 1 AND 9 * 8193) IS NOT TRUE THEN
        PERFORM epoch_guard.reject('malformed',
            format('the signed text has %s bytes', coalesce(octet_length(signed_text), 0)));
    END IF;
    FOREACH compact IN ARRAY string_to_array(signed_text, ',') LOOP
        pieces := string_to_array(compact, '.');
        IF (cardinality(pieces) = 3 AND octet_length(compact) <= 8192 AND cardinality(parts) < 9)
            IS NOT TRUE THEN
            PERFORM epoch_guard.reject('malformed', 'the text is not 1 to 9 JWTs of at most 8,192 bytes each');
        END IF;
        IF (pieces[2] = coalesce(parts[1].payload, pieces[2])) IS NOT TRUE THEN
            PERFORM epoch_guard.reject('malformed', 'the signatures are over different payloads');
        END IF;
        header := epoch_guard.decode_object(pieces[1]);
        IF (header - 'kid' = jsonb_build_object('alg', 'EdDSA', 'typ', typ)
            AND epoch_guard.as_32_bytes(header -> 'kid') IS NOT NULL) IS NOT TRUE THEN
            PERFORM epoch_guard.reject('header',
                format('the header must have alg EdDSA, typ %s, a kid and no more', typ));
        END IF;
        IF (header ->> 'kid' <> ALL (kids)) IS NOT TRUE THEN
            PERFORM epoch_guard.reject('malformed', 'one key has signed twice');
        END IF;
        kids := kids || (header ->> 'kid');
        parts := parts || ROW(
            header ->> 'kid', convert_to(pieces[1] || '.' || pieces[2], 'UTF8'), pieces[2],
            coalesce(epoch_guard.from_base64url(pieces[3]), '')
        )::epoch_guard.part;
    END LOOP;
    RETURN parts;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.plain_json(value text)
 RETURNS jsonb
 LANGUAGE plpgsql
AS $function$
DECLARE
    plain CONSTANT text COLLATE "C" := value;
    result jsonb;
BEGIN
    IF plain ~ E'^(?:"[^"\\\\]*"|[0-9]{0,16}[][{}:,])*$'
        AND octet_length(plain) - octet_length(replace(replace(plain, '[', ''), '{', '')) < 128 THEN
        result := plain::jsonb;
    END IF;
    RETURN CASE WHEN cardinality(string_to_array(result::text COLLATE "C", '"'))
        = cardinality(string_to_array(plain, '"')) THEN result END;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.point_add(q epoch_guard.point, r epoch_guard.point)
 RETURNS epoch_guard.point
 LANGUAGE plpgsql
 IMMUTABLE
AS $function$
DECLARE
    a numeric := (q.y - q.x) * (r.y - r.x);
    b numeric := (q.y + q.x) * (r.y + r.x);
    c numeric := 2 * epoch_guard.curve_d() * q.t * r.t;
    d numeric := 2 * q.z * r.z;
    x numeric; y numeric; z numeric; t numeric;
BEGIN
    a := epoch_guard.field_reduce(a, 159);
    b := epoch_guard.field_reduce(b, 159);
    c := epoch_guard.field_reduce(c, 235);
    d := epoch_guard.field_reduce(d, 159);
    x := (b - a) * (d - c); y := (d + c) * (b + a); z := (d - c) * (d + c); t := (b - a) * (b + a);
    RETURN ROW(epoch_guard.field_reduce(x, 159), epoch_guard.field_reduce(y, 159),
        epoch_guard.field_reduce(z, 159), epoch_guard.field_reduce(t, 159))::epoch_guard.point;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.read_claims(payload jsonb)
 RETURNS epoch_guard.claims
 LANGUAGE plpgsql
AS $function$
DECLARE
    fence CONSTANT jsonb := payload -> 'fence';
    claims epoch_guard.claims;
    malformed text;
BEGIN
    claims.scope := epoch_guard.as_text(fence -> 'scope');
    claims.incarnation := epoch_guard.as_uuid(fence -> 'incarnation');
    claims.epoch := epoch_guard.as_integer(fence -> 'epoch');
    claims.holder := epoch_guard.as_text(payload -> 'sub');
    claims.origin := epoch_guard.as_integer(fence -> 'group', 32)
        || '/' || epoch_guard.as_integer(fence -> 'term')
        || '.' || epoch_guard.as_integer(fence -> 'leader')
        || '/' || epoch_guard.as_integer(fence -> 'index')
        || '.' || epoch_guard.as_integer(fence -> 'offset', 32)
        || coalesce(' ' || (fence ->> 'grant'), '');
    malformed := CASE
        WHEN (epoch_guard.has_only(fence, 'scope', 'incarnation', 'epoch', 'group', 'term', 'leader',
            'index', 'offset', 'grant') AND claims.origin IS NOT NULL) IS NOT TRUE THEN 'fence'
        WHEN epoch_guard.is_name(claims.scope, 512) IS NOT TRUE THEN 'fence.scope'
        WHEN claims.incarnation IS NULL THEN 'fence.incarnation'
        WHEN (claims.epoch >= 1) IS NOT TRUE THEN 'fence.epoch'
        WHEN (NOT payload ? 'sub' AND NOT fence ? 'grant' OR epoch_guard.is_name(claims.holder, 256)
            AND epoch_guard.as_32_bytes(fence -> 'grant') IS NOT NULL) IS NOT TRUE THEN 'sub or fence.grant'
        WHEN (epoch_guard.as_integer(payload -> 'iat') < epoch_guard.as_integer(payload -> 'exp'))
            IS NOT TRUE THEN 'iat or exp'
        WHEN payload ? 'nbf' AND epoch_guard.as_integer(payload -> 'nbf') IS NULL THEN 'nbf'
        WHEN (octet_length(epoch_guard.as_text(payload -> 'jti')) BETWEEN 1 AND 64) IS NOT TRUE THEN 'jti'
        WHEN payload ? 'cnf' AND (epoch_guard.has_only(payload -> 'cnf', 'jkt')
            AND epoch_guard.as_32_bytes(payload #> '{cnf,jkt}') IS NOT NULL) IS NOT TRUE THEN 'cnf'
    END;
    IF malformed IS NULL AND payload ? 'aud' THEN
        -- One audience may come without a list (RFC 7519, section 4.1.3).
        SELECT CASE WHEN count(*) BETWEEN 1 AND 16 AND count(*) = count(DISTINCT audience)
            FILTER (WHERE octet_length(epoch_guard.as_text(audience)) BETWEEN 1 AND 256)
            THEN NULL ELSE 'aud' END
        INTO malformed FROM jsonb_array_elements('[]' || (payload -> 'aud')) audience;
    END IF;
    IF malformed IS NOT NULL THEN
        PERFORM epoch_guard.reject('claims', format('the claim %s is missing or malformed', malformed));
    END IF;
    RETURN claims;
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
END $procedure$;

CREATE OR REPLACE PROCEDURE epoch_guard.refill_12()
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $procedure$
BEGIN
    IF NOT EXISTS (SELECT FROM epoch_guard.migration) THEN
        INSERT INTO epoch_guard.migration SELECT step, step <= 6 FROM generate_series(1, 12) step;
        INSERT INTO epoch_guard.config (database_id, timeline, intents_per_scope)
        VALUES (0, '', epoch_guard.unlimited());
        INSERT INTO epoch_guard.last_reseed DEFAULT VALUES;
        INSERT INTO epoch_guard.patience DEFAULT VALUES;
        PERFORM epoch_guard.store_comb(epoch_guard.negated_base());
        CALL epoch_guard.begin_anew();
    END IF;
END $procedure$;

CREATE OR REPLACE FUNCTION epoch_guard.reject(check_name text, message text, next_step text DEFAULT 'pass it on exactly as the cluster issued it'::text, facts jsonb DEFAULT '{}'::jsonb)
 RETURNS void
 LANGUAGE sql
AS $function$
    SELECT epoch_guard.refuse('CERTIFICATE_INVALID', check_name, message, next_step, facts)
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.standing_at(payload jsonb, config epoch_guard.config, cutoff bigint)
 RETURNS text
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
DECLARE
    issued CONSTANT bigint := epoch_guard.issued_ms(payload);
    answer CONSTANT text := epoch_guard.answer_in(payload);
    proven_in bigint;
BEGIN
    IF answer IS NOT NULL THEN
        RETURN CASE answer WHEN epoch_guard.challenge_for(cutoff) THEN 'good' ELSE 'unproven' END;
    END IF;
    SELECT p.start_id INTO proven_in FROM epoch_guard.proof p
    WHERE p.scope = payload #>> '{fence,scope}' AND p.cutoff >= cutoff
        AND p.epoch = epoch_guard.as_integer(payload #> '{fence,epoch}');
    IF proven_in IS NULL AND epoch_guard.had_ended(payload -> 'fence', config) THEN
        RETURN 'ended';
    -- A certificate without a holder can only raise a fence, which is always safe.
    ELSIF proven_in = epoch_guard.start_id() OR (payload ? 'sub') IS NOT TRUE THEN
        RETURN 'good';
    ELSIF proven_in IS NULL AND issued <= cutoff THEN
        IF cutoff > (SELECT r.cutoff FROM epoch_guard.last_reseed r WHERE r.single) THEN
            RETURN 'unproven';
        END IF;
    END IF;
    IF issued <= epoch_guard.to_ms(pg_postmaster_start_time() + config.skew) THEN
        RETURN 'restarted';
    END IF;
    RETURN 'good';
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.store_comb(key bytea)
 RETURNS void
 LANGUAGE plpgsql
 STRICT
AS $function$
DECLARE
    tooth epoch_guard.point;
    points epoch_guard.point[] := array_fill(ROW(0, 1, 1, 0)::epoch_guard.point, '{1024}', '{0}');
BEGIN
    IF EXISTS (SELECT FROM epoch_guard.comb_entry e WHERE e.public_key = key) THEN
        RETURN;
    END IF;
    tooth := epoch_guard.negated(epoch_guard.point_decode(key));
    IF tooth IS NULL THEN
        RETURN;
    END IF;
    FOR j IN 0..7 LOOP
        FOR n IN 0..3 LOOP
            FOR m IN 256 * n..256 * n + (1 << j) - 1 LOOP
                points[m + (1 << j)] := epoch_guard.point_add(points[m], tooth);
            END LOOP;
            FOR doubling IN 1..8 LOOP
                tooth := epoch_guard.point_add(tooth, tooth);
            END LOOP;
        END LOOP;
    END LOOP;
    INSERT INTO epoch_guard.comb_entry
    SELECT key, a.ordinality - 1, ROW(a.minus, a.plus, a.product)::epoch_guard.addend
    FROM unnest(epoch_guard.as_addends(points)) WITH ORDINALITY a ON CONFLICT DO NOTHING;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.sum_by_bits(s numeric, k numeric, q epoch_guard.point)
 RETURNS epoch_guard.point
 LANGUAGE plpgsql
 IMMUTABLE STRICT
AS $function$
DECLARE
    base CONSTANT epoch_guard.point :=
        epoch_guard.negated(epoch_guard.point_decode(epoch_guard.negated_base()));
    addends CONSTANT epoch_guard.point[] := ARRAY[base, q, epoch_guard.point_add(base, q)];
    choices integer[] := '{}';
    choice integer;
    total epoch_guard.point := ROW(0, 1, 1, 0);
BEGIN
    WHILE s > 0 OR k > 0 LOOP
        choices := (s % 2 + k % 2 * 2)::integer || choices;
        s := div(s, 2);
        k := div(k, 2);
    END LOOP;
    FOREACH choice IN ARRAY choices LOOP
        total := epoch_guard.point_add(total, total);
        IF choice > 0 THEN
            total := epoch_guard.point_add(total, addends[choice]);
        END IF;
    END LOOP;
    RETURN epoch_guard.affine(total.x, total.y, total.z);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.sum_by_combs(s numeric, k numeric, key bytea)
 RETURNS epoch_guard.point
 LANGUAGE plpgsql
 STABLE
AS $function$
DECLARE
    of_base CONSTANT epoch_guard.addend[] := epoch_guard.addends(epoch_guard.negated_base(), s);
    of_key CONSTANT epoch_guard.addend[] := epoch_guard.addends(key, k);
    r epoch_guard.addend;
    a numeric; b numeric; c numeric; d numeric;
    e numeric := 0; f numeric := 1; g numeric := 1; h numeric := 1;
    x numeric; y numeric; z numeric;
BEGIN
    IF (cardinality(of_base) = 32 AND cardinality(of_key) = 32) IS NOT TRUE THEN
        RETURN NULL;
    END IF;
    FOR i IN 0..7 LOOP
        x := e * f;      x := epoch_guard.field_reduce(x, 159);
        y := g * h;      y := epoch_guard.field_reduce(y, 159);
        z := f * g;      z := epoch_guard.field_reduce(z, 159);
        a := x * x;      a := epoch_guard.field_reduce(a, 159);
        b := y * y;      b := epoch_guard.field_reduce(b, 159);
        c := 2 * z * z;  c := epoch_guard.field_reduce(c, 159);
        e := -2 * x * y; e := epoch_guard.field_reduce(e, 159);
        h := a + b; g := a - b; f := c + g;
        FOREACH r IN ARRAY of_base[4 * i + 1 : 4 * i + 4] || of_key[4 * i + 1 : 4 * i + 4] LOOP
            x := e * f; y := g * h;
            a := r.minus * (y - x); a := epoch_guard.field_reduce(a, 235);
            b := r.plus * (y + x);  b := epoch_guard.field_reduce(b, 235);
            c := r.product * e * h; c := epoch_guard.field_reduce(c, 235);
            d := f * g;             d := epoch_guard.field_reduce(d, 159);
            e := b - a; f := d - c; g := d + c; h := b + a;
        END LOOP;
    END LOOP;
    RETURN epoch_guard.affine(e * f, g * h, f * g);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.take_fence(first epoch_guard.fence, OUT fence epoch_guard.fence, OUT inserted boolean)
 RETURNS record
 LANGUAGE plpgsql
AS $function$
BEGIN
    LOOP
        -- Before a scope's first write there is no row to lock: the insert is the lock.
        INSERT INTO epoch_guard.fence AS f SELECT (first).* ON CONFLICT DO NOTHING RETURNING f.* INTO fence;
        inserted := FOUND;
        EXIT WHEN inserted;
        SELECT * INTO fence FROM epoch_guard.fence f WHERE f.scope = first.scope FOR UPDATE;
        -- A sweep can delete the fence between the two.
        EXIT WHEN FOUND;
    END LOOP;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.try_advance(certificate text, scope text, OUT raised boolean, OUT incarnation uuid, OUT epoch bigint)
 RETURNS record
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
AS $function$
BEGIN
    PERFORM epoch_guard.announce(epoch_guard.mark(sha256(convert_to(certificate, 'UTF8'))));
    SELECT l.raised, (l.fence).incarnation, (l.fence).epoch INTO raised, incarnation, epoch
    FROM epoch_guard.lock_fence(
        certificate, scope, 'barrier', epoch_guard.pinned_config(), NULL, NULL, at_once => false) l;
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
    intent text := call ->> 'intent';
    -- Only for telling a superseded caller that its intent took effect. No guess can tell that.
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
    IF is_guessed THEN
        SELECT o.number, o.intent INTO number, intent FROM epoch_guard.occurrence(locked.fence, call) o;
    END IF;
    begun := epoch_guard.decide_call(locked.fence, locked.raised, call, intent);
    IF begun = '"in_flight"' OR begun ? 'replay' THEN
        PERFORM epoch_guard.record_order(locked.fence, call, number, begun = '"in_flight"');
    END IF;
    IF epoch_guard.is_sweep_due() THEN
        PERFORM epoch_guard.request_sweep();
    END IF;
    RETURN CASE WHEN is_guessed THEN jsonb_build_object('begun', begun, 'intent', intent) ELSE begun END;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.verify(certificate text, config epoch_guard.config)
 RETURNS epoch_guard.claims
 LANGUAGE plpgsql
AS $function$
DECLARE
    import CONSTANT text := 'import the cluster''s bundles with `epochctl guard install`';
    needs_bundles CONSTANT jsonb := '{"needs_bundles": true}';
    trusted CONSTANT uuid := config.bundle ->> 'incarnation';
    parts epoch_guard.part[];
    payload jsonb;
    claims epoch_guard.claims;
BEGIN
    certificate := epoch_guard.trimmed(certificate);
    IF (certificate <> '') IS NOT TRUE THEN
        PERFORM epoch_guard.reject('no_certificate',
            'no certificate came with the write', 'acquire the scope and pass its certificate');
    END IF;
    IF config.bundle IS NULL THEN
        PERFORM epoch_guard.reject('no_bundle',
            'the guard has no trust bundle yet', import, needs_bundles);
    END IF;
    IF (epoch_guard.as_time(config.bundle -> 'exp') + config.skew > clock_timestamp()) IS NOT TRUE THEN
        PERFORM epoch_guard.reject('bundle_expired',
            format('the trust bundle expired at %s', epoch_guard.as_time(config.bundle -> 'exp')),
            import, needs_bundles);
    END IF;
    parts := epoch_guard.parts_of(certificate, 'epoch+jwt');
    payload := epoch_guard.decode_object(parts[1].payload);

    -- A restore of the cluster makes new keys, so a certificate of before has no known key. Its
    -- unverified claim only words the refusal.
    IF NOT config.keys ? parts[1].kid THEN
        PERFORM epoch_guard.refuse_if_void(
            epoch_guard.as_uuid(payload #> '{fence,incarnation}'), trusted);
    END IF;
    IF (epoch_guard.verify_parts(parts, config.keys) >= config.signatures) IS NOT TRUE THEN
        PERFORM epoch_guard.reject('signatures',
            format('the guard needs signatures by %s nodes', config.signatures),
            'ask for a quorum certificate');
    END IF;
    IF (payload -> 'iss' = to_jsonb('epochd:' || config.cluster)) IS NOT TRUE THEN
        PERFORM epoch_guard.reject('issuer',
            format('the certificate is not from the cluster %s', config.cluster), 'check the pin');
    END IF;
    claims := epoch_guard.read_claims(payload);
    IF (CASE WHEN config.audience IS NULL THEN NOT payload ? 'aud'
        ELSE payload -> 'aud' ? config.audience END) IS NOT TRUE THEN
        PERFORM epoch_guard.reject('audience', 'the certificate is for another audience',
            CASE WHEN config.audience IS NULL THEN 'ask for one without an audience'
                ELSE 'ask for one with the audience ' || epoch_guard.shown(config.audience) END);
    END IF;
    claims.valid_until := epoch_guard.check_dates(payload, claims.epoch, config);
    IF (claims.incarnation = trusted) IS NOT TRUE THEN
        PERFORM epoch_guard.refuse_if_void(claims.incarnation, trusted);
        PERFORM epoch_guard.reject('unknown_incarnation',
            format('incarnation %s is above the bundle''s %s', claims.incarnation, trusted),
            import, needs_bundles);
    END IF;
    RETURN claims;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.verify_again(certificate text, scope text)
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
BEGIN
    PERFORM epoch_guard.lock_fence(
        certificate, scope, 'write', epoch_guard.pinned_config(), NULL, NULL, at_once => false);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.verify_parts(parts epoch_guard.part[], keys jsonb)
 RETURNS bigint
 LANGUAGE plpgsql
AS $function$
DECLARE
    part epoch_guard.part;
    nodes jsonb[] := '{}';
BEGIN
    FOREACH part IN ARRAY parts LOOP
        IF (keys ? part.kid) IS NOT TRUE THEN
            PERFORM epoch_guard.reject('unknown_key',
                format('the key %s is not in the trust bundle', part.kid),
                'check that it is this cluster''s; import its bundles with `epochctl guard install`',
                '{"needs_bundles": true}');
        END IF;
        IF epoch_guard.ed25519_verify(
            epoch_guard.as_32_bytes(keys -> part.kid -> 'x'), part.signed, part.signature
        ) IS NOT TRUE THEN
            PERFORM epoch_guard.reject('signature',
                format('the signature by the key %s does not verify', part.kid));
        END IF;
        -- The root is no node.
        IF keys -> part.kid ? 'node' AND keys -> part.kid -> 'node' <> ALL (nodes) THEN
            nodes := nodes || (keys -> part.kid -> 'node');
        END IF;
    END LOOP;
    RETURN cardinality(nodes);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.verify_successor(parts epoch_guard.part[], bundle jsonb, trusted jsonb, root bytea)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    next_step CONSTANT text := 'import the whole chain, as `epochctl key bundle` prints it';
    by_root CONSTANT boolean := epoch_guard.key_id(root) IN (SELECT kid FROM unnest(parts));
    keys CONSTANT jsonb := epoch_guard.keys_of(trusted);
    nodes bigint;
BEGIN
    PERFORM epoch_guard.demand(
        epoch_guard.rank_of(bundle) > epoch_guard.rank_of(trusted) AND (by_root
            OR bundle -> 'incarnation' = trusted -> 'incarnation'
            AND (bundle -> 'sequence')::bigint = (trusted -> 'sequence')::bigint + 1),
        'chain', format('bundle %s does not follow the trusted one', bundle -> 'sequence'),
        next_step);
    -- In a long chain, a node's key signs many bundles.
    PERFORM epoch_guard.store_comb(epoch_guard.as_32_bytes(keys -> kid -> 'x')) FROM unnest(parts);
    nodes := epoch_guard.verify_parts(parts, keys || epoch_guard.root_keys(root));
    IF by_root THEN
        RETURN;
    END IF;
    PERFORM epoch_guard.demand(
        nodes * 2 > (SELECT count(DISTINCT key -> 'node')
            FROM jsonb_array_elements(trusted -> 'keys') key),
        'chain', format('bundle %s is not signed by a majority of nodes', bundle -> 'sequence'),
        next_step);
    PERFORM epoch_guard.demand(
        (bundle -> 'lifetime', bundle -> 'max_age') = (trusted -> 'lifetime', trusted -> 'max_age')
            AND bundle -> 'iat' >= trusted -> 'iat'
            AND (bundle -> 'exp')::bigint
                = (bundle -> 'iat')::bigint + (bundle -> 'lifetime')::bigint,
        'chain', format('bundle %s changes terms that only the root may', bundle -> 'sequence'),
        'have the operator check the nodes'' keys');
END $function$;

SET LOCAL check_function_bodies = DEFAULT;
CALL epoch_guard.allow_added('admit_at_once', 'advance_at_once');
-- End of the generated part.

DO $$
BEGIN
    PERFORM epoch_guard.store_comb(epoch_guard.negated_base());
    PERFORM epoch_guard.store_comb(epoch_guard.as_32_bytes(key.value -> 'x'))
    FROM epoch_guard.config, jsonb_each(config.keys) key;
END $$;
DELETE FROM epoch_guard.multiples;

CALL epoch_guard.set_privileges();
COMMIT;
