-- The fence: the highest epoch that each scope has seen.
--
-- Invariant: a fence's (incarnation, epoch) never falls, and rises only for a verified certificate
-- of its scope. A transaction that passes the fence keeps the row locked until it ends. So a
-- holder's write either commits before its successor raises the fence, or is refused. Without the
-- lock, a write that was checked before a takeover could commit after it.
--
-- Verifying a signature in SQL is slow. So the row also caches the hashes of the current grant's
-- verified certificates. A cached certificate is also called "known".

-- One row for each scope. Only forgetting.sql deletes rows. The low fillfactor keeps updates within
-- their page.
CREATE TABLE epoch_guard.fence (
    scope text COLLATE "C" PRIMARY KEY,
    -- The transaction that was last admitted: see require_admission().
    admitted_by xid8,
    -- When the scope was last used, in the unit of now_ms(). The column's name is misleading, but an
    -- upgrade cannot rename a column while writers use the table.
    admitted_in bigint,
    -- How many writes and intents were admitted.
    revision bigint NOT NULL DEFAULT 0,
    intents bigint NOT NULL DEFAULT 0,
    -- The cache of verified certificates: `verified` has the hashes of this grant's certificates. They
    -- count while verified_now() equals `verified_under`, and until `verified_until`.
    verified_under bigint NOT NULL,
    verified_until timestamptz NOT NULL,
    verified bytea[] NOT NULL,
    -- The fence itself. Fences are compared by incarnation first, and then by epoch.
    incarnation uuid NOT NULL,
    epoch bigint NOT NULL,
    raised_at timestamptz NOT NULL,
    -- The grant's position in the cluster's log and its hash, which distinguish two grants with the
    -- same epoch.
    origin text NOT NULL,
    -- The grant's holder, or NULL if a revoke's certificate or an override has set the fence.
    holder text
) WITH (fillfactor = 70);

-- The columns of `fence` that writers may read. The second FROM item makes the view read-only, whatever
-- is granted on it.
CREATE VIEW epoch_guard.fences AS
    SELECT scope, incarnation, epoch, holder, revision, raised_at
    FROM epoch_guard.fence, (SELECT) read_only;

-- Verifies the certificate, locks the scope's fence, and raises it or refuses. It repeats
-- epoch_core::decide_advance, in this order:
--   1. If the fence has cached the certificate, the function only takes the lock.
--   2. Any other certificate must verify (certificates.sql), and be for this scope.
--   3. The function waits for the lock (stalled_holders.sql). If that times out, `raised` is NULL.
--   4. An epoch below the fence is refused. Without a fence, the floors decide (forgetting.sql).
--   5. If fences may have been lost, the grant must prove that it is held (challenge.sql).
--   6. A higher epoch raises the fence. An equal one must be of the same grant.
-- `intent` and `payload_sha256` only serve to word a refusal. With `at_once` (at_once.sql), `raised`
-- is also NULL if the client should first import bundles or answer a challenge.
CREATE FUNCTION epoch_guard.lock_fence(
    certificate text, scope text, operation text, config epoch_guard.config,
    intent text, payload_sha256 bytea, at_once boolean, OUT fence epoch_guard.fence, OUT raised boolean
) LANGUAGE plpgsql SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    hash CONSTANT bytea := sha256(convert_to(certificate, 'UTF8'));
    -- Mixing in start_id() invalidates the certificates that were cached before the server's start.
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
        -- Check for a challenge or an expired bundle first, so that no signature is verified in vain.
        cutoff := epoch_guard.cutoff(config);
        standing := epoch_guard.standing(payload, config, cutoff);
        IF standing <> 'good' OR epoch_guard.as_time(config.bundle -> 'exp') <= clock_timestamp() THEN
            raised := NULL;
            RETURN;
        END IF;
    END IF;
    -- If a certificate's only audience is the challenge that it answers, let verify() accept that
    -- audience. standing() checks the challenge.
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
        -- The second argument says whether this wait may terminate a stalled holder's transaction. A
        -- grant that will be refused below must not do that.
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
    -- Make this commit durable, because a raised fence must survive a crash.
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
        -- Cache another certificate of the same grant. The cache keeps up to 16 certificates, and all
        -- of them expire when the earliest one does.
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
END $$;

-- Locks the scope's fence, or inserts `first` if it has none.
CREATE FUNCTION epoch_guard.take_fence(
    first epoch_guard.fence, OUT fence epoch_guard.fence, OUT inserted boolean
) LANGUAGE plpgsql AS $$
BEGIN
    LOOP
        -- Before a scope's first write there is no row to lock, so the insert serves as the lock.
        INSERT INTO epoch_guard.fence AS f SELECT (first).* ON CONFLICT DO NOTHING RETURNING f.* INTO fence;
        inserted := FOUND;
        EXIT WHEN inserted;
        SELECT * INTO fence FROM epoch_guard.fence f WHERE f.scope = first.scope FOR UPDATE;
        -- Retry if a sweep has deleted the fence between the insert and the select.
        EXIT WHEN FOUND;
    END LOOP;
END $$;

-- The barrier: raises the fence without a write. It does not allow the transaction to change protected
-- rows. It runs with the caller's rights, which end_stalled() needs.
CREATE FUNCTION epoch_guard.advance(
    certificate text, scope text, OUT raised boolean, OUT incarnation uuid, OUT epoch bigint
) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOOP
        SELECT * INTO raised, incarnation, epoch FROM epoch_guard.try_advance(certificate, scope);
        EXIT WHEN raised IS NOT NULL;
        PERFORM epoch_guard.end_stalled();
    END LOOP;
END $$;

-- The part of advance() that needs the owner's rights. `raised` is NULL if the wait for the fence's
-- lock timed out.
CREATE FUNCTION epoch_guard.try_advance(
    certificate text, scope text, OUT raised boolean, OUT incarnation uuid, OUT epoch bigint
) LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
BEGIN
    PERFORM epoch_guard.announce(epoch_guard.mark(sha256(convert_to(certificate, 'UTF8'))));
    SELECT l.raised, (l.fence).incarnation, (l.fence).epoch INTO raised, incarnation, epoch
    FROM epoch_guard.lock_fence(
        certificate, scope, 'barrier', epoch_guard.pinned_config(), NULL, NULL, at_once => false) l;
END $$;

-- Returns the value that `fence.verified_under` must have for its cached certificates to count: the
-- generation XOR start_id(). So a restart or a copy of the database also invalidates the caches.
CREATE FUNCTION epoch_guard.verified_now() RETURNS bigint LANGUAGE sql AS $$
    SELECT epoch_guard.start_id()
        OPERATOR(pg_catalog.#) pg_catalog.pg_sequence_last_value('epoch_guard.generation')
$$;

-- Whether the scope's fence has cached the certificate, and neither the certificate nor the bundle has
-- expired. If so, a client can skip needs_bundles() and challenge(), which cost as much as admit().
-- This function admits nothing.
CREATE FUNCTION epoch_guard.is_verified(certificate text, scope text) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
#variable_conflict use_variable
BEGIN
    PERFORM FROM epoch_guard.fence f, epoch_guard.config c
    WHERE f.scope = scope AND sha256(convert_to(certificate, 'UTF8')) = ANY (f.verified)
        AND c.single AND f.verified_under = c.generation # epoch_guard.start_id()
        AND f.verified_until - c.skew > clock_timestamp();
    RETURN FOUND;
END $$;
