-- Verifies a certificate, with the same checks as epoch_core::Verifier.
--
-- Invariant: verify() returns claims only if enough nodes of the trusted bundle have signed them,
-- for this cluster, incarnation and audience, and they are valid now. One forged epoch would raise
-- a fence above every real holder.
--
-- A certificate is a bearer credential here: `cnf` must be well formed, but the caller proves no
-- possession of that key.

-- The claims of a verified certificate. `origin` has the form of the column `fence.origin`. `holder` is
-- NULL in the certificate that a revoke returns, which is valid for barriers only.
CREATE TYPE epoch_guard.claims AS (
    scope text, incarnation uuid, epoch bigint, origin text, holder text, valid_until timestamptz
);

-- Parses a certificate, and verifies nothing. Refuses it if the guard has no valid bundle.
CREATE FUNCTION epoch_guard.read_certificate(
    certificate text, config epoch_guard.config, OUT parts epoch_guard.part[], OUT payload jsonb
) LANGUAGE plpgsql AS $$
DECLARE
    import CONSTANT text := 'import the cluster''s bundles with `epochctl guard install`';
    needs_bundles CONSTANT jsonb := '{"needs_bundles": true}';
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
END $$;

-- Returns the certificate's claims, or raises a refusal. pass_fence() checks their scope and epoch.
CREATE FUNCTION epoch_guard.verify(parts epoch_guard.part[], payload jsonb, config epoch_guard.config)
RETURNS epoch_guard.claims LANGUAGE plpgsql AS $$
DECLARE
    trusted CONSTANT uuid := config.bundle ->> 'incarnation';
    claims epoch_guard.claims;
BEGIN
    -- If the key is unknown, the cluster may have been restored since, which replaces all keys. The
    -- certificate's incarnation is not verified yet, and is read here only to choose the clearer
    -- refusal.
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
    -- A certificate's only audience may be the challenge that it answers, which standing() checks.
    IF (CASE WHEN config.audience IS NULL THEN NOT payload ? 'aud'
            OR payload #> '{aud,1}' IS NULL AND epoch_guard.answer_in(payload) IS NOT NULL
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
            'import the cluster''s bundles with `epochctl guard install`', '{"needs_bundles": true}');
    END IF;
    RETURN claims;
END $$;

-- Parses the claims, and refuses the certificate if one is missing or malformed.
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
        -- `aud` may be a single string instead of a list (RFC 7519, section 4.1.3).
        SELECT CASE WHEN count(*) BETWEEN 1 AND 16 AND count(*) = count(DISTINCT audience)
            FILTER (WHERE octet_length(epoch_guard.as_text(audience)) BETWEEN 1 AND 256)
            THEN NULL ELSE 'aud' END
        INTO malformed FROM jsonb_array_elements('[]' || (payload -> 'aud')) audience;
    END IF;
    IF malformed IS NOT NULL THEN
        PERFORM epoch_guard.reject('claims', format('the claim %s is missing or malformed', malformed));
    END IF;
    RETURN claims;
END $$;

-- Checks the certificate's dates and its epoch's time. Returns the time until which the check holds.
CREATE FUNCTION epoch_guard.check_dates(payload jsonb, epoch bigint, config epoch_guard.config)
RETURNS timestamptz LANGUAGE plpgsql AS $$
DECLARE
    now CONSTANT timestamptz := clock_timestamp();
    expires CONSTANT timestamptz := epoch_guard.as_time(payload -> 'exp');
    -- An epoch is the grant's Unix time in milliseconds, times 1,024.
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
END $$;

-- Refuses a certificate of a lower incarnation. A restore of the cluster begins a higher incarnation,
-- which voids all earlier grants.
CREATE FUNCTION epoch_guard.refuse_if_void(presented uuid, seen uuid, facts jsonb DEFAULT '{}')
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF presented < seen THEN
        PERFORM epoch_guard.refuse('INCARNATION_VOID', 'incarnation',
            format('incarnation %s is below the guard''s %s', presented, seen),
            'stop and save your work; the cluster was restored since', facts);
    END IF;
END $$;

-- Whether `value` has 1 to `bytes_max` bytes of UTF-8, and no control characters.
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
