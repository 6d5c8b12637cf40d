-- How a grant proves that it is still held, after fences may have been lost.
--
-- Invariant: if a holder's certificate was issued before its scope's cutoff (cutoffs.sql), it
-- passes only if its grant has answered the challenge, or the guard was reseeded (reseed.sql) after
-- that cutoff. The cluster signs certificates only for a current grant. So a replaced holder can
-- get neither an answer nor a certificate from after the cutoff.

-- For each scope, the last grant that has answered a challenge. `cutoff` and `start_id` identify the
-- challenge.
CREATE TABLE epoch_guard.proof (
    scope text COLLATE "C" PRIMARY KEY,
    epoch bigint NOT NULL,
    cutoff bigint NOT NULL,
    start_id bigint NOT NULL
);

CREATE FUNCTION epoch_guard.record_proof(scope text, epoch bigint, cutoff bigint) RETURNS void LANGUAGE sql AS $$
    INSERT INTO epoch_guard.proof VALUES ($1, $2, $3, epoch_guard.start_id()) ON CONFLICT (scope) DO UPDATE
    SET epoch = excluded.epoch, cutoff = excluded.cutoff, start_id = excluded.start_id
$$;

-- Returns the challenge that a client should answer before it presents this certificate, or NULL. The
-- answer is a certificate of the same grant that has the challenge as an additional audience.
--
-- The function is STABLE, so that PostgreSQL runs it before admit() if it is in the WHERE clause of
-- that call. jit is off because, with enable_seqscan off, the planner overestimates the scan of a
-- sequence and would compile it.
CREATE FUNCTION epoch_guard.challenge(certificate text, scope text) RETURNS text
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    config epoch_guard.config;
    cutoff bigint;
BEGIN
    -- Return no challenge on a standby, which is read-only, because an answer given now would not count
    -- after the standby's promotion. Also return none if the fence has cached the certificate.
    IF current_setting('transaction_read_only') = 'on' OR epoch_guard.is_verified(certificate, scope) THEN
        RETURN NULL;
    END IF;
    SELECT * INTO config FROM epoch_guard.config c WHERE c.single;
    cutoff := epoch_guard.cutoff(config);
    RETURN CASE WHEN epoch_guard.standing(epoch_guard.unverified(certificate), config, cutoff) <> 'good'
        THEN epoch_guard.challenge_for(cutoff) END;
END $$;

-- Derives the challenge for a cutoff. Nobody can predict it before the event that caused the cutoff,
-- because it depends on the cutoff and on the microsecond of the server's start.
CREATE FUNCTION epoch_guard.challenge_for(cutoff bigint) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT 'epochd-challenge:' || left(epoch_guard.to_base64url(
        sha256(int8send(epoch_guard.start_id()) || int8send(cutoff))), 22)
$$;

-- Returns a grant's standing, which says whether a successor may exist that the fence does not show:
--   ended      the grant had already ended at the last reseed
--   unproven   the grant may have been replaced, and its successor's fence may have been lost
--   restarted  the certificate predates a clean restart, so a fence can have been lost only if the
--              server was restarted on a copy of its files
--   good       no successor's fence can have been lost
-- An answer to a challenge must match `cutoff`, the latest of any scope. For any other certificate, only
-- its own scope's cutoff counts.
CREATE FUNCTION epoch_guard.standing(payload jsonb, config epoch_guard.config, cutoff bigint)
RETURNS text LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    issued CONSTANT bigint := epoch_guard.issued_ms(payload);
    answer CONSTANT text := epoch_guard.answer_in(payload);
    proven_in bigint;
BEGIN
    IF answer IS NOT NULL THEN
        RETURN CASE answer WHEN epoch_guard.challenge_for(cutoff) THEN 'good' ELSE 'unproven' END;
    END IF;
    cutoff := epoch_guard.scope_cutoff(payload #>> '{fence,scope}', config);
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
END $$;

-- Refuses a grant whose standing is 'ended' or 'unproven'. The standing 'restarted' is accepted. So
-- after a clean restart, a grant has to prove that it is held only if its client calls challenge().
CREATE FUNCTION epoch_guard.require_standing(
    standing text, claims epoch_guard.claims, cutoff bigint, facts jsonb
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF standing = 'ended' THEN
        PERFORM epoch_guard.refuse('EPOCH_SUPERSEDED', 'reseeded',
            format('the grant of epoch %s had ended when the guard was reseeded', claims.epoch),
            'stop and save your work; do not retry', facts);
    ELSIF standing = 'unproven' THEN
        PERFORM epoch_guard.refuse('NOT_READY', 'reseed',
            format('this database may lack fences (a restore, copy, crash, failover, new guard or newly '
                || 'protected rows), so the grant of epoch %s must prove that it is still held',
                claims.epoch),
            format('present once the certificate from `epochctl certify SCOPE --session ID --epoch %s --audience %s` '
                || '(beside the grant''s own audience), or retry with one issued after %s, which '
                || '`epochctl run` puts into EPOCH_CERT_FILE; if the cluster gives none, stop '
                || 'and save your work', claims.epoch, epoch_guard.challenge_for(cutoff),
                to_timestamp(epoch_guard.scope_cutoff(claims.scope, epoch_guard.pinned_config()) / 1000 + 1)),
            facts || jsonb_build_object('challenge', epoch_guard.challenge_for(cutoff)));
    END IF;
END $$;

-- Returns a certificate's payload WITHOUT verifying it, or NULL if it is unreadable. No write is
-- admitted on this alone: pass_fence() verifies the same certificate.
CREATE FUNCTION epoch_guard.unverified(certificate text) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN convert_from(epoch_guard.from_base64url(split_part(left(certificate, 8200), '.', 2)),
        'UTF8')::jsonb;
EXCEPTION WHEN data_exception OR statement_too_complex THEN
    RETURN NULL;
END $$;

-- Returns the challenge that a certificate answers, or NULL. The challenge is one of its audiences.
CREATE FUNCTION epoch_guard.answer_in(payload jsonb) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT jsonb_path_query_first(payload, '$.aud[*] ? (@ starts with "epochd-challenge:")') #>> '{}'
$$;

-- Returns when the certificate was issued, in milliseconds. `iat` has only whole seconds, so the
-- millisecond comes from `jti`, which the cluster makes as a UUID of version 7.
CREATE FUNCTION epoch_guard.issued_ms(payload jsonb) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT least(epoch_guard.as_integer(payload -> 'iat', 50) * 1000 + 999,
        CASE WHEN (payload ->> 'jti') COLLATE "C" ~ '^[0-9a-f]{8}-[0-9a-f]{4}-7'
            THEN ('x' || replace(left(payload ->> 'jti', 13), '-', ''))::bit(48)::bigint END)
$$;
