-- How the guard refuses, and the record of refusals.
--
-- A refusal is an SQL error, so a caller that ignores it still cannot commit its write. The rollback
-- would also undo any record of the refusal. So the writer reports the refusal afterwards, in a new
-- transaction.

-- Raises the guard's error. Each reason has its own SQLSTATE, and DETAIL has all fields as JSON.
CREATE FUNCTION epoch_guard.refuse(
    reason text, check_name text, message text, next_step text, facts jsonb DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE USING
        ERRCODE = 'ZE' || to_char(array_position(ARRAY[
            'EPOCH_SUPERSEDED', 'INCARNATION_VOID', 'EPOCH_FORKED', 'CERTIFICATE_INVALID',
            'INTENT_REUSED', 'REVISION_MISMATCH', 'PERMISSION_DENIED', 'NOT_READY',
            'INVALID_ARGUMENT', 'TOO_LARGE'
        ], reason), 'FM000'),
        MESSAGE = reason || ': ' || message,
        HINT = next_step,
        DETAIL = jsonb_strip_nulls(facts || jsonb_build_object(
            'reason', reason, 'check', check_name, 'message', message, 'next_step', next_step
        ));
END $$;

-- Raises CERTIFICATE_INVALID, for a certificate, a trust bundle or a statement.
CREATE FUNCTION epoch_guard.reject(
    check_name text, message text,
    next_step text DEFAULT 'pass it on exactly as the cluster issued it', facts jsonb DEFAULT '{}'
) RETURNS void LANGUAGE sql AS $$
    SELECT epoch_guard.refuse('CERTIFICATE_INVALID', check_name, message, next_step, facts)
$$;

-- Raises CERTIFICATE_INVALID if `holds` is false or NULL. Each call of this function costs a query and
-- builds the message, even if `holds` is true. So the checks that run for each new certificate use IF
-- and reject() instead.
CREATE FUNCTION epoch_guard.demand(
    holds boolean, check_name text, message text,
    next_step text DEFAULT 'pass it on exactly as the cluster issued it', facts jsonb DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF holds IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('CERTIFICATE_INVALID', check_name, message, next_step, facts);
    END IF;
END $$;

-- Formats a caller's text for a message: quoted, truncated, and without control characters. It is
-- written in PL/pgSQL, which is planned once; an SQL function that cannot be inlined is planned at each
-- call.
CREATE FUNCTION epoch_guard.shown(value text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce(
        regexp_replace(to_json(left(value, 512))::text COLLATE "C", '[[:cntrl:]]', '?', 'g'), 'NULL');
END $$;

-- The refusals that writers have reported. The guard does not verify them, and no decision depends on
-- them.
CREATE TABLE epoch_guard.refusal (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    at timestamptz NOT NULL DEFAULT clock_timestamp(),
    operation text NOT NULL,
    scope text,
    reason text NOT NULL,
    message text NOT NULL,
    holder text,
    incarnation uuid,
    epoch bigint,
    intent text,
    reported_by text NOT NULL DEFAULT session_user
);

-- The refusals as writers may read them. The second FROM item makes the view read-only.
CREATE VIEW epoch_guard.refusals AS SELECT * FROM epoch_guard.refusal, (SELECT) read_only;

-- Records a refusal. Call it after the rollback, with the error's DETAIL. If the refused write had
-- raised the fence, the rollback undid that. Pass the certificate to raise the fence again; that runs
-- with the caller's rights.
CREATE FUNCTION epoch_guard.record_refusal(detail jsonb, certificate text DEFAULT NULL)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF detail -> 'raises_fence' = 'true' AND certificate IS NOT NULL THEN
        BEGIN
            PERFORM epoch_guard.advance(certificate, detail ->> 'scope');
        EXCEPTION WHEN SQLSTATE 'ZE000' THEN
            -- Ignore the refusal: a higher epoch has arrived meanwhile, or the certificate has expired.
            NULL;
        END;
    END IF;
    PERFORM epoch_guard.keep_refusal(detail);
END $$;

-- Stores a refusal, and deletes the oldest ones beyond the setting `refusals`. `certificate` is unused.
CREATE FUNCTION epoch_guard.keep_refusal(detail jsonb, certificate text DEFAULT NULL)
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
