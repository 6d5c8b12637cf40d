-- Variants of admit() and advance() that let a library make a grant's first call in one statement.
--
-- Invariant: these functions either do what admit() and advance() do, or return no row and leave the
-- fence unchanged. They raise no refusal, so the caller's transaction survives. They wait at most
-- briefly for another transaction, so the server does not log them, with their certificate, as slow
-- statements.
--
-- They return no row if a challenge is open, bundles are missing, the fence is locked, or the call
-- would fail. The library then calls needs_bundles() and challenge(), and then admit() or advance().
--
-- A locked row is not awaited even briefly. If a lock_timeout expires between two waits for
-- one row, PostgreSQL reports a cancelled statement, which no handler here may catch. So the time-out
-- applies only to an insert that races with a scope's first write.
--
-- Each call costs a subtransaction. So once a certificate is cached in its fence, use admit() or
-- advance().

CREATE FUNCTION epoch_guard.admit_at_once(
    certificate text, scope text, intent text DEFAULT NULL, expected_revision bigint DEFAULT NULL,
    payload_sha256 bytea DEFAULT NULL
) RETURNS TABLE (replayed boolean, revision bigint, outcome bytea) ROWS 1
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET lock_timeout = '20ms' AS $$
BEGIN
    RETURN QUERY SELECT * FROM epoch_guard.admit_write(
        certificate, scope, intent, NULL, expected_revision, payload_sha256, at_once => true) w
    WHERE w.revision IS NOT NULL;
EXCEPTION WHEN OTHERS THEN
    RETURN;
END $$;

CREATE FUNCTION epoch_guard.advance_at_once(certificate text, scope text)
RETURNS TABLE (raised boolean, incarnation uuid, epoch bigint) ROWS 1
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET lock_timeout = '20ms' AS $$
BEGIN
    RETURN QUERY SELECT l.raised, (l.fence).incarnation, (l.fence).epoch FROM epoch_guard.lock_fence(
        certificate, scope, 'barrier', epoch_guard.pinned_config(), NULL, NULL, at_once => true) l
    WHERE l.raised IS NOT NULL;
EXCEPTION WHEN OTHERS THEN
    RETURN;
END $$;
