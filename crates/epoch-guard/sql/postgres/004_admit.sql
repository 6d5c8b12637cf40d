-- Step 4: certificates, and the decision of epoch_core::decide.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (4, true);

-- 1 to `bytes_max` bytes of UTF-8, without control characters.
CREATE FUNCTION epoch_guard.is_name(value text, bytes_max integer) RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN octet_length(convert_to(value, 'UTF8')) BETWEEN 1 AND bytes_max
        THEN encode(convert_to(value, 'UTF8'), 'hex') !~ '^(?:..)*(?:[01].|7f|c2[89].)'
        ELSE false END
$$;

CREATE FUNCTION epoch_guard.require_name(what text, value text, bytes_max integer) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF NOT epoch_guard.is_name(value, bytes_max) THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', what,
            format('the %s %s is not valid', what, epoch_guard.shown(left(value, 64))),
            format('give it 1 to %s bytes, without control characters', bytes_max));
    END IF;
END $$;

CREATE TYPE epoch_guard.claims AS (
    scope text, incarnation uuid, epoch bigint, origin text, holder text, valid_until timestamptz
);

-- Checks the form of every claim.
CREATE FUNCTION epoch_guard.read_claims(payload jsonb) RETURNS epoch_guard.claims
LANGUAGE plpgsql AS $$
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
    SELECT claim INTO malformed FROM (VALUES
        ('fence', epoch_guard.has_only(fence, 'scope', 'incarnation', 'epoch', 'group', 'term',
            'leader', 'index', 'offset', 'grant') AND claims.origin IS NOT NULL),
        ('fence.scope', epoch_guard.is_name(claims.scope, 512)),
        ('fence.incarnation', claims.incarnation IS NOT NULL),
        ('fence.epoch', claims.epoch >= 1),
        ('sub or fence.grant', NOT payload ? 'sub' AND NOT fence ? 'grant'
            OR epoch_guard.is_name(claims.holder, 256)
                AND epoch_guard.as_32_bytes(fence -> 'grant') IS NOT NULL),
        ('iat or exp',
            epoch_guard.as_integer(payload -> 'iat') < epoch_guard.as_integer(payload -> 'exp')),
        ('nbf', NOT payload ? 'nbf' OR epoch_guard.as_integer(payload -> 'nbf') IS NOT NULL),
        ('jti', octet_length(epoch_guard.as_text(payload -> 'jti')) BETWEEN 1 AND 64),
        ('cnf', NOT payload ? 'cnf' OR epoch_guard.has_only(payload -> 'cnf', 'jkt')
            AND epoch_guard.as_32_bytes(payload #> '{cnf,jkt}') IS NOT NULL),
        -- One audience may come without a list (RFC 7519, section 4.1.3).
        ('aud', NOT payload ? 'aud' OR (
            SELECT count(*) BETWEEN 1 AND 16 AND count(*) = count(DISTINCT audience)
                FILTER (WHERE octet_length(epoch_guard.as_text(audience)) BETWEEN 1 AND 256)
            FROM jsonb_array_elements('[]' || (payload -> 'aud')) audience))
    ) checks (claim, holds) WHERE holds IS NOT TRUE LIMIT 1;
    PERFORM epoch_guard.demand(malformed IS NULL, 'claims',
        format('the claim %s is missing or malformed', malformed));
    RETURN claims;
END $$;

-- Checks the dates. Returns until when the result holds.
CREATE FUNCTION epoch_guard.check_dates(payload jsonb, epoch bigint, config epoch_guard.config)
RETURNS timestamptz LANGUAGE plpgsql AS $$
DECLARE
    now CONSTANT timestamptz := clock_timestamp();
    expires CONSTANT timestamptz := epoch_guard.as_time(payload -> 'exp');
    -- An epoch counts 1,024 to the millisecond.
    granted CONSTANT timestamptz := to_timestamp(epoch / 1024000.0);
    until timestamptz := least(expires, epoch_guard.as_time(config.bundle -> 'exp')) + config.skew;
    check_clocks CONSTANT text := 'check the clocks of the cluster and the database';
BEGIN
    PERFORM epoch_guard.demand(expires + config.skew > now, 'expired',
        format('the certificate expired at %s', expires), 'ask the cluster for a fresh certificate');
    PERFORM epoch_guard.demand(
        greatest(epoch_guard.as_time(payload -> 'iat'), epoch_guard.as_time(payload -> 'nbf'))
            <= now + config.skew,
        'future', format('the certificate is not valid yet at %s', now), check_clocks);
    IF granted > now + config.max_future THEN
        until := least(until, epoch_guard.as_time(config.statement -> 'exp'));
        PERFORM epoch_guard.demand(
            until > now AND granted
                <= now + (config.statement #> '{statement,seconds}')::bigint * interval '1 second',
            'future', format('epoch %s is of %s, too far ahead', epoch, granted), check_clocks);
    END IF;
    RETURN until;
END $$;

CREATE FUNCTION epoch_guard.refuse_if_void(presented uuid, seen uuid, facts jsonb DEFAULT '{}')
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF presented < seen THEN
        PERFORM epoch_guard.refuse('INCARNATION_VOID', 'incarnation',
            format('incarnation %s is below the guard''s %s', presented, seen),
            'stop and save your work; the cluster was restored since', facts);
    END IF;
END $$;

CREATE FUNCTION epoch_guard.verify(certificate text, config epoch_guard.config)
RETURNS epoch_guard.claims LANGUAGE plpgsql AS $$
DECLARE
    import CONSTANT text := 'import the cluster''s bundles with `epochctl guard install`';
    needs_bundles CONSTANT jsonb := '{"needs_bundles": true}';
    trusted CONSTANT uuid := config.bundle ->> 'incarnation';
    parts epoch_guard.part[];
    payload jsonb;
    claims epoch_guard.claims;
BEGIN
    certificate := epoch_guard.trimmed(certificate);
    PERFORM epoch_guard.demand(certificate <> '', 'no_certificate',
        'no certificate came with the write', 'acquire the scope and pass its certificate');
    PERFORM epoch_guard.demand(config.bundle IS NOT NULL, 'no_bundle',
        'the guard has no trust bundle yet', import, needs_bundles);
    PERFORM epoch_guard.demand(
        epoch_guard.as_time(config.bundle -> 'exp') + config.skew > clock_timestamp(),
        'bundle_expired',
        format('the trust bundle expired at %s', epoch_guard.as_time(config.bundle -> 'exp')),
        import, needs_bundles);
    parts := epoch_guard.parts_of(certificate, 'epoch+jwt');
    payload := epoch_guard.decode_object(parts[1].payload);

    -- A restore of the cluster makes new keys, so a certificate of before has no known key. Its
    -- unverified claim only words the refusal.
    IF NOT config.keys ? parts[1].kid THEN
        PERFORM epoch_guard.refuse_if_void(
            epoch_guard.as_uuid(payload #> '{fence,incarnation}'), trusted);
    END IF;
    PERFORM epoch_guard.demand(epoch_guard.verify_parts(parts, config.keys) >= config.signatures,
        'signatures', format('the guard needs signatures by %s nodes', config.signatures),
        'ask for a quorum certificate');
    PERFORM epoch_guard.demand(payload -> 'iss' = to_jsonb('epochd:' || config.cluster), 'issuer',
        format('the certificate is not from the cluster %s', config.cluster), 'check the pin');
    claims := epoch_guard.read_claims(payload);
    PERFORM epoch_guard.demand(
        CASE WHEN config.audience IS NULL THEN NOT payload ? 'aud'
            ELSE payload -> 'aud' ? config.audience END,
        'audience', 'the certificate is for another audience',
        CASE WHEN config.audience IS NULL THEN 'ask for one without an audience'
            ELSE 'ask for one with the audience ' || epoch_guard.shown(config.audience) END);
    claims.valid_until := epoch_guard.check_dates(payload, claims.epoch, config);
    PERFORM epoch_guard.refuse_if_void(claims.incarnation, trusted);
    PERFORM epoch_guard.demand(claims.incarnation = trusted, 'unknown_incarnation',
        format('incarnation %s is above the bundle''s %s', claims.incarnation, trusted),
        import, needs_bundles);
    RETURN claims;
END $$;

-- False in a database that may have lost fences: a restored dump, a copy, or another timeline.
CREATE FUNCTION epoch_guard.is_seeded(database_id bigint, timeline text, trust_failover boolean)
RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT database_id = epoch_guard.database_id()
        AND (trust_failover OR timeline = epoch_guard.timeline())
$$;

-- Verifies the certificate, locks the scope's fence, and raises it or refuses: decide_advance.
-- `intent` and `payload_sha256` only serve to word a refusal.
CREATE FUNCTION epoch_guard.lock_fence(
    certificate text, scope text, operation text, config epoch_guard.config,
    intent text, payload_sha256 bytea, OUT fence epoch_guard.fence, OUT raised boolean
) LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    hash CONSTANT bytea := sha256(convert_to(certificate, 'UTF8'));
    claims epoch_guard.claims;
    facts jsonb;
    detail jsonb;
    recorded boolean;
BEGIN
    raised := false;
    IF NOT epoch_guard.is_seeded(config.database_id, config.timeline, config.trust_failover) THEN
        PERFORM epoch_guard.refuse('NOT_READY', 'reseed',
            'this database was restored, copied or promoted, so it may have lost fences',
            'have the guard''s owner run `epochctl guard reseed`',
            jsonb_build_object('operation', operation, 'scope', left(scope, 512)));
    END IF;
    SELECT * INTO fence FROM epoch_guard.fence f
    WHERE f.scope = scope AND hash = ANY (f.verified) AND f.verified_under = config.generation
    FOR UPDATE;
    IF fence.verified_until > clock_timestamp() THEN
        RETURN;
    END IF;

    PERFORM epoch_guard.require_name('scope', scope, 512);
    facts := jsonb_build_object('operation', operation, 'scope', scope, 'intent', intent);
    BEGIN
        claims := epoch_guard.verify(certificate, config);
    EXCEPTION WHEN SQLSTATE 'ZE000' THEN
        GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
        PERFORM epoch_guard.refuse(detail ->> 'reason', detail ->> 'check', detail ->> 'message',
            detail ->> 'next_step', detail || facts);
    END;
    facts := facts || jsonb_build_object(
        'holder', claims.holder, 'incarnation', claims.incarnation, 'epoch', claims.epoch);
    PERFORM epoch_guard.demand(claims.scope = scope COLLATE "C", 'scope',
        format('the certificate is for the scope %s, the write for %s',
            epoch_guard.shown(claims.scope), epoch_guard.shown(scope)),
        'present the certificate of the scope that you write to', facts);

    -- Before a scope's first write there is no row to lock: the insert is the lock.
    INSERT INTO epoch_guard.fence AS f (scope, incarnation, epoch, origin, holder, raised_at,
        verified, verified_under, verified_until)
    VALUES (scope, claims.incarnation, claims.epoch, claims.origin, claims.holder,
        clock_timestamp(), ARRAY[hash], config.generation, claims.valid_until)
    ON CONFLICT DO NOTHING RETURNING f.* INTO fence;
    raised := FOUND;
    IF NOT raised THEN
        SELECT * INTO STRICT fence FROM epoch_guard.fence f WHERE f.scope = scope FOR UPDATE;
    END IF;
    PERFORM epoch_guard.demand(claims.valid_until > clock_timestamp(), 'expired',
        'the certificate expired during the wait for the fence',
        'ask the cluster for a fresh certificate', facts);

    PERFORM epoch_guard.refuse_if_void(claims.incarnation, fence.incarnation, facts);
    IF (claims.incarnation, claims.epoch) < (fence.incarnation, fence.epoch) THEN
        recorded := EXISTS (SELECT FROM epoch_guard.intent i
            WHERE (i.scope, i.intent, i.payload_sha256) = (scope, intent, payload_sha256));
        PERFORM epoch_guard.refuse('EPOCH_SUPERSEDED', 'fence',
            format('epoch %s is below the fence at %s', claims.epoch, fence.epoch) || CASE
                WHEN recorded THEN '; this intent took effect before'
                WHEN intent IS NOT NULL THEN '; this intent is not recorded' ELSE '' END,
            'stop and save your work; do not retry',
            facts || jsonb_build_object('fence_epoch', fence.epoch, 'intent_recorded', recorded));
    ELSIF claims.incarnation = config.floor_incarnation AND claims.epoch < config.floor_epoch
        AND NOT EXISTS (
            SELECT FROM epoch_guard.reseeded r WHERE (r.scope, r.epoch) = (scope, claims.epoch))
    THEN
        PERFORM epoch_guard.refuse('EPOCH_SUPERSEDED', 'reseeded',
            format('the grant of epoch %s had ended when the guard was reseeded', claims.epoch),
            'stop and save your work; do not retry', facts);
    ELSIF raised THEN
        RETURN;
    ELSIF (claims.incarnation, claims.epoch) > (fence.incarnation, fence.epoch) THEN
        raised := true;
        UPDATE epoch_guard.fence f SET incarnation = claims.incarnation, epoch = claims.epoch,
            origin = claims.origin, holder = claims.holder, raised_at = clock_timestamp(),
            admitted_by = NULL, verified = ARRAY[hash], verified_under = config.generation,
            verified_until = claims.valid_until
        WHERE f.scope = scope RETURNING f.* INTO fence;
    ELSIF (claims.origin, claims.holder) IS DISTINCT FROM (fence.origin, fence.holder) THEN
        PERFORM epoch_guard.refuse('EPOCH_FORKED', 'fork',
            format('epoch %s was admitted here for another grant', claims.epoch),
            'stop and call an operator: disks or machines were rolled back', facts);
    ELSE
        -- Another certificate of the same grant. Up to 16 are kept, until the first one expires.
        IF fence.verified_under <> config.generation
            OR fence.verified_until <= clock_timestamp() THEN
            fence.verified := '{}';
            fence.verified_until := NULL;
        END IF;
        UPDATE epoch_guard.fence f SET
            verified = hash || (array_remove(fence.verified, hash))[1:15],
            verified_under = config.generation,
            verified_until = least(fence.verified_until, claims.valid_until)
        WHERE f.scope = scope RETURNING f.* INTO fence;
    END IF;
END $$;

-- Forgets up to 128 of a scope's oldest intents: those that are too old, or too many.
CREATE FUNCTION epoch_guard.forget_intents(scope text, newest bigint, config epoch_guard.config)
RETURNS void LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN
    DELETE FROM epoch_guard.intent i
    WHERE i.scope = scope AND i.number < newest
        AND i.number < (SELECT min(o.number) FROM epoch_guard.intent o WHERE o.scope = scope) + 128
        AND (i.number <= newest - config.intents_per_scope
            OR i.recorded_at < clock_timestamp() - config.intent_age);
END $$;

-- admit() for every case.
CREATE FUNCTION epoch_guard.decide(
    certificate text, scope text, intent text, payload_sha256 bytea, expected_revision bigint,
    OUT replayed boolean, OUT revision bigint, OUT outcome bytea
) LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    config CONSTANT epoch_guard.config := epoch_guard.pinned_config();
    locked record;
    fence epoch_guard.fence;
    recorded epoch_guard.intent;
    facts jsonb;
BEGIN
    IF intent IS NOT NULL AND NOT epoch_guard.is_name(intent, 256) THEN
        PERFORM epoch_guard.require_name('intent', intent, 256);
    END IF;
    locked := epoch_guard.lock_fence(certificate, scope, 'write', config, intent, payload_sha256);
    fence := locked.fence;
    replayed := false;
    revision := fence.revision + 1;
    IF intent IS NOT NULL THEN
        INSERT INTO epoch_guard.intent VALUES (scope, intent, fence.intents + 1, revision,
            pg_current_xact_id(), clock_timestamp(), payload_sha256)
        ON CONFLICT ON CONSTRAINT intent_pkey DO NOTHING;
        IF NOT FOUND THEN
            SELECT * INTO STRICT recorded FROM epoch_guard.intent i
            WHERE i.scope = scope AND i.intent = intent;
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
            'raises_fence', locked.raised);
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

    UPDATE epoch_guard.fence f SET revision = revision,
        intents = f.intents + (intent IS NOT NULL)::integer,
        admitted_by = pg_current_xact_id(), admitted_in = config.database_id
    WHERE f.scope = scope;
    IF intent IS NOT NULL AND fence.intents % 64 = 63 THEN
        PERFORM epoch_guard.forget_intents(scope, fence.intents + 1, config);
    END IF;
END $$;

-- Admits one write to `scope` in the caller's transaction, and locks the fence until it ends.
-- If `replayed` comes back true, the intent took effect before: skip the write, and commit.
-- enable_seqscan: a scan of a small table would make all SERIALIZABLE writers conflict.
CREATE FUNCTION epoch_guard.admit(
    certificate text, scope text, intent text DEFAULT NULL, payload text DEFAULT NULL,
    expected_revision bigint DEFAULT NULL, payload_sha256 bytea DEFAULT NULL,
    OUT replayed boolean, OUT revision bigint, OUT outcome bytea
) LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
#variable_conflict use_variable
DECLARE
    until timestamptz;
    decision record;
BEGIN
    -- The common case in one statement: the holder writes again, with a certificate that verified.
    IF intent IS NULL THEN
        UPDATE epoch_guard.fence f SET revision = f.revision + 1,
            admitted_by = pg_current_xact_id(), admitted_in = epoch_guard.database_id()
        WHERE f.scope = scope AND sha256(convert_to(certificate, 'UTF8')) = ANY (f.verified)
            AND f.holder IS NOT NULL AND f.revision = coalesce(expected_revision, f.revision)
            AND f.verified_until > clock_timestamp()
            AND f.verified_under = (SELECT c.generation FROM epoch_guard.config c
                WHERE c.single AND epoch_guard.is_seeded(c.database_id, c.timeline, c.trust_failover))
        RETURNING f.revision, f.verified_until INTO revision, until;
        IF FOUND THEN
            -- The wait for the lock may have been long.
            IF until <= clock_timestamp() THEN
                PERFORM epoch_guard.lock_fence(
                    certificate, scope, 'write', epoch_guard.pinned_config(), NULL, NULL);
            END IF;
            replayed := false;
            RETURN;
        END IF;
    END IF;
    IF length(payload_sha256) <> 32 OR payload IS NOT NULL AND payload_sha256 IS NOT NULL THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'payload',
            'payload_sha256 does not have 32 bytes, or comes with a payload',
            'give the payload or its SHA-256');
    END IF;
    decision := epoch_guard.decide(certificate, scope, intent,
        coalesce(payload_sha256, sha256(convert_to(coalesce(payload, ''), 'UTF8'))),
        expected_revision);
    replayed := decision.replayed;
    revision := decision.revision;
    outcome := decision.outcome;
END $$;

-- Stores what a replay of the intent returns.
CREATE FUNCTION epoch_guard.finish(scope text, intent text, outcome bytea) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
#variable_conflict use_variable
DECLARE
    bytes_max CONSTANT integer := (SELECT c.outcome_bytes FROM epoch_guard.config c WHERE c.single);
BEGIN
    IF length(outcome) > bytes_max THEN
        PERFORM epoch_guard.refuse('TOO_LARGE', 'outcome',
            format('the outcome has %s bytes; at most %s are stored', length(outcome), bytes_max),
            'store less, or raise the setting outcome_bytes');
    END IF;
    UPDATE epoch_guard.intent i SET outcome = outcome
    WHERE i.scope = scope AND i.intent = intent AND i.admitted_by = pg_current_xact_id()
        AND EXISTS (SELECT FROM epoch_guard.fence f WHERE f.scope = scope
            AND f.admitted_by = i.admitted_by AND f.admitted_in = epoch_guard.database_id());
    IF NOT FOUND THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'not_admitted',
            format('this transaction has not admitted the intent %s in the scope %s',
                epoch_guard.shown(intent), epoch_guard.shown(scope)),
            'call finish in the transaction of its admit, and not after a replay');
    END IF;
END $$;

CREATE FUNCTION epoch_guard.finish(scope text, intent text, outcome text) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.finish(scope, intent, convert_to(outcome, 'UTF8'))
$$;

-- The barrier: raises the fence without a write. It opens no protected table.
CREATE FUNCTION epoch_guard.advance(
    certificate text, scope text, OUT raised boolean, OUT incarnation uuid, OUT epoch bigint
) LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
BEGIN
    SELECT l.raised, (l.fence).incarnation, (l.fence).epoch INTO raised, incarnation, epoch
    FROM epoch_guard.lock_fence(
        certificate, scope, 'barrier', epoch_guard.pinned_config(), NULL, NULL) l;
END $$;

-- Keeps a refusal: call it after the rollback, with the error's DETAIL. The rollback also undid a
-- raise of the fence. Pass the certificate, and the raise is made again.
CREATE FUNCTION epoch_guard.record_refusal(detail jsonb, certificate text DEFAULT NULL)
RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    newest bigint;
BEGIN
    IF (epoch_guard.is_name(epoch_guard.as_text(detail -> 'reason'), 64)
        AND jsonb_typeof(detail -> 'message') = 'string') IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'detail',
            'the detail is not a JSON object with a reason and a message',
            'pass the DETAIL of the guard''s error as it is');
    END IF;
    IF detail -> 'raises_fence' = 'true' AND certificate IS NOT NULL THEN
        BEGIN
            PERFORM epoch_guard.advance(certificate, detail ->> 'scope');
        EXCEPTION WHEN SQLSTATE 'ZE000' THEN
            -- A higher epoch came meanwhile, or the certificate expired.
            NULL;
        END;
    END IF;
    INSERT INTO epoch_guard.refusal
        (operation, scope, reason, message, holder, incarnation, epoch, intent)
    VALUES (left(coalesce(detail ->> 'operation', 'write'), 64), left(detail ->> 'scope', 512),
        detail ->> 'reason', left(detail ->> 'message', 2048), left(detail ->> 'holder', 256),
        epoch_guard.as_uuid(detail -> 'incarnation'), epoch_guard.as_integer(detail -> 'epoch'),
        left(detail ->> 'intent', 256))
    RETURNING number INTO newest;
    DELETE FROM epoch_guard.refusal WHERE number IN (
        SELECT number FROM epoch_guard.refusal
        WHERE number <= newest - (SELECT c.refusals FROM epoch_guard.config c WHERE c.single)
        FOR UPDATE SKIP LOCKED);
END $$;

-- The second FROM item makes a view read-only, whatever is granted on it.
CREATE VIEW epoch_guard.fences AS
    SELECT scope, incarnation, epoch, holder, revision, raised_at
    FROM epoch_guard.fence, (SELECT) read_only;
CREATE VIEW epoch_guard.refusals AS SELECT * FROM epoch_guard.refusal, (SELECT) read_only;

CALL epoch_guard.set_privileges();
COMMIT;
