-- Verifying a certificate. The checks are those of epoch_core::Verifier.
--
-- Invariant: verify() returns claims only if enough nodes of the trusted bundle have signed them,
-- for this cluster, incarnation and audience, and they are valid now. One forged epoch would raise
-- a fence above every real holder.
--
-- A certificate is a bearer credential here: `cnf` must be well formed, but the caller proves no
-- possession of that key.

-- What a verified certificate says. `origin` is as in `fence`. `holder` is NULL in the certificate
-- of a revoke, which is good for barriers only.
CREATE TYPE epoch_guard.claims AS (
    scope text, incarnation uuid, epoch bigint, origin text, holder text, valid_until timestamptz
);

-- Returns the certificate's claims, or refuses. lock_fence() compares their scope and epoch.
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

-- A restore of the cluster begins a higher incarnation, and voids all grants of the lower ones.
CREATE FUNCTION epoch_guard.refuse_if_void(presented uuid, seen uuid, facts jsonb DEFAULT '{}')
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF presented < seen THEN
        PERFORM epoch_guard.refuse('INCARNATION_VOID', 'incarnation',
            format('incarnation %s is below the guard''s %s', presented, seen),
            'stop and save your work; the cluster was restored since', facts);
    END IF;
END $$;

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
