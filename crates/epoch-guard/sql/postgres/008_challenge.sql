-- Step 8: noticing that fences may be lost, and the challenge that proves a grant current.
--
-- After such an event the guard sets a cutoff. The cluster signs only a current grant, so a
-- certificate that was issued after the cutoff is good. An older one is good once its grant has
-- answered the challenge. Times here are milliseconds since 1970.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (8, false);

-- Differs in a restored dump, a copied database and a logical replica: each writes the row anew.
-- It cannot change during a connection, so IMMUTABLE lets a cached plan keep the value.
CREATE FUNCTION epoch_guard.copy_id() RETURNS bigint LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN hashtextextended(concat_ws(' ',
        (SELECT oid FROM pg_database WHERE datname = current_database()),
        'epoch_guard.fence'::regclass::oid,
        (SELECT xmin FROM epoch_guard.migration WHERE version = 1)), 0);
END $$;

-- Also differs after each start of the server, and on each standby. IMMUTABLE as above.
CREATE FUNCTION epoch_guard.start_id() RETURNS bigint
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN hashtextextended(
        encode(timestamptz_send(pg_postmaster_start_time()), 'hex'), epoch_guard.copy_id());
END $$;

-- NULL where a managed service refuses to tell.
CREATE FUNCTION epoch_guard.timeline_if_known() RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN epoch_guard.timeline();
EXCEPTION WHEN OTHERS THEN
    RETURN NULL;
END $$;

CREATE FUNCTION epoch_guard.to_ms(at timestamptz) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT (extract(epoch FROM at) * 1000)::bigint
$$;

-- An unlogged table survives a clean restart, but no crash, base backup or promotion. This table
-- and the next have no key, so that a stalled transaction's row makes nobody wait.
CREATE UNLOGGED TABLE epoch_guard.witness (copy_id bigint NOT NULL);
-- Where the guard has run before.
CREATE TABLE epoch_guard.lineage (copy_id bigint NOT NULL, timeline text);

-- Sequences, because a refusal rolls its transaction back, and the cutoff must stay.
-- The cutoff after a dump, a copy or logical replication; the one after a crash, a base backup or a
-- promotion, which trust_failover ignores; and the start_id() for which both are up to date, or 0
-- after expect_cutoff().
CREATE SEQUENCE epoch_guard.copy_cutoff MINVALUE 0;
CREATE SEQUENCE epoch_guard.recovery_cutoff MINVALUE 0;
CREATE SEQUENCE epoch_guard.checked_start MINVALUE -9223372036854775808;

-- The last grant of each scope that has answered a challenge, and which one.
CREATE TABLE epoch_guard.proof (
    scope text COLLATE "C" PRIMARY KEY,
    epoch bigint NOT NULL,
    cutoff bigint NOT NULL,
    start_id bigint NOT NULL
);

-- The last reseed's place in the cluster's log, and the cutoff that it has settled.
CREATE TABLE epoch_guard.last_reseed (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    log_index bigint,
    cutoff bigint NOT NULL DEFAULT 0
);
INSERT INTO epoch_guard.last_reseed DEFAULT VALUES;

CREATE FUNCTION epoch_guard.last_cutoff(trust_failover boolean DEFAULT false) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT greatest(c.last_value, CASE WHEN NOT trust_failover THEN r.last_value END)
        FROM epoch_guard.copy_cutoff c, epoch_guard.recovery_cutoff r);
END $$;

-- Each new cutoff is above all before, whatever the clocks say, so no earlier proof counts.
CREATE FUNCTION epoch_guard.raise_cutoff(kind regclass, ms bigint) RETURNS bigint
LANGUAGE sql AS $$
    SELECT setval(kind, greatest(ms, epoch_guard.last_cutoff() + 1, cutoff + 1))
    FROM epoch_guard.last_reseed
$$;

-- Rows have come from another database, whose fences this one lacks. That database may still be in
-- use, so the next writer here sets the cutoff.
CREATE FUNCTION epoch_guard.expect_cutoff() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM setval('epoch_guard.checked_start', 0) FROM epoch_guard.checked_start WHERE last_value <> 0;
END $$;

-- The sequence whose cutoff the next writer has to raise; NULL if nothing has happened.
CREATE FUNCTION epoch_guard.cutoff_due() RETURNS regclass LANGUAGE plpgsql AS $$
DECLARE
    checked CONSTANT bigint := (SELECT last_value FROM epoch_guard.checked_start);
BEGIN
    IF checked = epoch_guard.start_id() OR checked <> 0
        AND EXISTS (SELECT FROM epoch_guard.witness WHERE copy_id = epoch_guard.copy_id()) THEN
        RETURN NULL;
    ELSIF checked <> 0 AND epoch_guard.copy_id() IN (SELECT copy_id FROM epoch_guard.lineage) THEN
        RETURN 'epoch_guard.recovery_cutoff';
    END IF;
    RETURN 'epoch_guard.copy_cutoff';
END $$;

-- The cutoff; 0 if there is none. The first call after an event sets it.
CREATE FUNCTION epoch_guard.cutoff(config epoch_guard.config) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    checked CONSTANT bigint := (SELECT last_value FROM epoch_guard.checked_start);
    due regclass;
    ms bigint := epoch_guard.to_ms(clock_timestamp() + config.skew);
BEGIN
    IF checked <> epoch_guard.start_id() THEN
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
END $$;

-- Lets the next clean restart pass without a new cutoff. Call it after cutoff().
CREATE FUNCTION epoch_guard.leave_witness() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM epoch_guard.witness WHERE copy_id = epoch_guard.copy_id()) THEN
        INSERT INTO epoch_guard.witness VALUES (epoch_guard.copy_id());
        INSERT INTO epoch_guard.lineage
        SELECT epoch_guard.copy_id(), epoch_guard.timeline_if_known()
        EXCEPT SELECT * FROM epoch_guard.lineage;
    END IF;
END $$;

-- Nobody can know it before the event: it depends on the microsecond of the start, and the cutoff.
CREATE FUNCTION epoch_guard.challenge_for(cutoff bigint) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT 'epochd-challenge:' || left(epoch_guard.to_base64url(
        sha256(int8send(epoch_guard.start_id()) || int8send(cutoff))), 22)
$$;

-- A certificate's payload, not verified. NULL if it cannot be read.
CREATE FUNCTION epoch_guard.unverified(certificate text) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN convert_from(epoch_guard.from_base64url(split_part(left(certificate, 8200), '.', 2)),
        'UTF8')::jsonb;
EXCEPTION WHEN data_exception OR statement_too_complex THEN
    RETURN NULL;
END $$;

-- The challenge that a certificate answers, which is one of its audiences.
CREATE FUNCTION epoch_guard.answer_in(payload jsonb) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT jsonb_path_query_first(payload, '$.aud[*] ? (@ starts with "epochd-challenge:")') #>> '{}'
$$;

-- `iat` has whole seconds. The cluster's `jti` is a UUID of version 7, which has the millisecond.
CREATE FUNCTION epoch_guard.issued_ms(payload jsonb) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT least(epoch_guard.as_integer(payload -> 'iat', 50) * 1000 + 999,
        CASE WHEN (payload ->> 'jti') COLLATE "C" ~ '^[0-9a-f]{8}-[0-9a-f]{4}-7'
            THEN ('x' || replace(left(payload ->> 'jti', 13), '-', ''))::bit(48)::bigint END)
$$;

-- Whether a grant had ended at the last reseed: it was made before, and was not listed.
CREATE FUNCTION epoch_guard.had_ended(fence jsonb, config epoch_guard.config) RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT (epoch_guard.as_uuid(fence -> 'incarnation') = config.floor_incarnation AND CASE
        WHEN log_index IS NULL THEN epoch < config.floor_epoch
        -- While the cluster's time is ahead, it stands still, and only the log orders the scopes.
        -- After a rollback of all disks the log goes back, and only the time does. No scope is
        -- handed over so often that its epoch gets a minute ahead.
        ELSE epoch < config.floor_epoch - 1024 OR epoch < config.floor_epoch + 60 * 1024000
            AND epoch_guard.as_integer(fence -> 'index') <= log_index
    END AND NOT EXISTS (
        SELECT FROM epoch_guard.reseeded r WHERE (r.scope, r.epoch) = (fence ->> 'scope', g.epoch)
    )) IS TRUE
    FROM epoch_guard.last_reseed, epoch_guard.as_integer(fence -> 'epoch') g (epoch)
$$;

-- What the guard knows of a certificate's grant, apart from its fence:
--   ended      it had ended at the last reseed
--   unproven   it may have been replaced, and the successor's fence lost
--   restarted  the same, but only if the last clean restart was in truth a copy of the files
--   good       no successor's fence can have been lost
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
    SELECT p.start_id INTO proven_in FROM epoch_guard.proof p
    WHERE p.scope = payload #>> '{fence,scope}' AND p.cutoff >= cutoff
        AND p.epoch = epoch_guard.as_integer(payload #> '{fence,epoch}');
    IF proven_in IS NULL AND epoch_guard.had_ended(payload -> 'fence', config) THEN
        RETURN 'ended';
    -- A certificate without a holder can only raise a fence, which is always safe.
    ELSIF proven_in = epoch_guard.start_id() OR (payload ? 'sub') IS NOT TRUE THEN
        RETURN 'good';
    ELSIF proven_in IS NULL AND issued <= cutoff
        AND cutoff > (SELECT r.cutoff FROM epoch_guard.last_reseed r WHERE r.single) THEN
        RETURN 'unproven';
    ELSIF issued <= epoch_guard.to_ms(pg_postmaster_start_time() + config.skew) THEN
        RETURN 'restarted';
    END IF;
    RETURN 'good';
END $$;

-- The challenge that a client should answer before it presents this certificate, or NULL. The
-- answer is a certificate of the same grant that has the challenge as a further audience.
-- STABLE, so that it runs before admit() if it is in the WHERE of that call.
-- jit: with enable_seqscan off, the scan of a sequence seems costly enough to be compiled.
CREATE FUNCTION epoch_guard.challenge(certificate text, scope text) RETURNS text
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    config epoch_guard.config;
    cutoff bigint;
BEGIN
    -- A standby is read-only. It must give no challenge: the answer would be older than a promotion.
    IF current_setting('transaction_read_only') = 'on' OR EXISTS (
        SELECT FROM epoch_guard.fence f, epoch_guard.config c
        WHERE f.scope = scope AND sha256(convert_to(certificate, 'UTF8')) = ANY (f.verified)
            AND c.single AND f.verified_under = c.generation # epoch_guard.start_id()
    ) THEN
        RETURN NULL;
    END IF;
    SELECT * INTO config FROM epoch_guard.config c WHERE c.single;
    cutoff := epoch_guard.cutoff(config);
    RETURN CASE WHEN epoch_guard.standing(epoch_guard.unverified(certificate), config, cutoff) <> 'good'
        THEN epoch_guard.challenge_for(cutoff) END;
END $$;

-- The clients of step 6 answer no challenge. But if this is true, they fetch a fresh certificate.
-- So it is also true where the cutoff has passed, and only the certificate's age is in the way.
ALTER FUNCTION epoch_guard.needs_bundles RENAME TO lacks_keys;
CREATE FUNCTION epoch_guard.needs_bundles(certificate text) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
DECLARE
    now CONSTANT bigint := epoch_guard.to_ms(clock_timestamp());
    config epoch_guard.config;
    cutoff bigint;
    payload jsonb;
BEGIN
    IF epoch_guard.lacks_keys(certificate) THEN
        RETURN true;
    ELSIF current_setting('transaction_read_only') = 'on' THEN
        RETURN false;
    END IF;
    SELECT * INTO config FROM epoch_guard.config c WHERE c.single;
    cutoff := epoch_guard.cutoff(config);
    -- No certificate lives for a day.
    IF cutoff NOT BETWEEN now - 86400000 AND now THEN
        RETURN false;
    END IF;
    payload := epoch_guard.unverified(certificate);
    IF (epoch_guard.issued_ms(payload) <= cutoff) IS NOT TRUE THEN
        RETURN false;
    END IF;
    RETURN epoch_guard.standing(payload, config, cutoff) = 'unproven';
END $$;

-- A new guard has no fences. If rows were written before it, the grants that have ended by now must
-- not pass.
CREATE PROCEDURE epoch_guard.begin_anew() LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.leave_witness(), setval('epoch_guard.checked_start', epoch_guard.start_id());
    SELECT epoch_guard.raise_cutoff('epoch_guard.copy_cutoff', epoch_guard.to_ms(clock_timestamp()))
    WHERE EXISTS (
        -- Lower oids are the system's.
        SELECT FROM pg_class
        WHERE CASE WHEN relkind = 'r' AND oid >= 16384 AND relnamespace <> 'epoch_guard'::regnamespace
            THEN pg_relation_size(oid) > 0 END);
    SELECT epoch_guard.expect_cutoff() WHERE EXISTS (SELECT FROM pg_subscription_rel);
$$;

DO $$
DECLARE
    config epoch_guard.config;
BEGIN
    SELECT * INTO config FROM epoch_guard.config;
    IF config.root IS NULL THEN
        CALL epoch_guard.begin_anew();
        RETURN;
    END IF;
    BEGIN
        IF epoch_guard.is_seeded(config.database_id, config.timeline, config.trust_failover) THEN
            PERFORM epoch_guard.leave_witness(),
                setval('epoch_guard.checked_start', epoch_guard.start_id());
        END IF;
    EXCEPTION WHEN OTHERS THEN
        -- A managed service does not tell. The first writer sets a cutoff, as in a copy.
        NULL;
    END;
END $$;

CALL epoch_guard.allow_added('challenge', 'needs_bundles');
CALL epoch_guard.set_privileges();
COMMIT;
