-- Step 10: admission with the challenge and the patience of steps 8 and 9.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (10, false);

-- The generation of `config` once more, where it costs a write less to read. It is set just before
-- each commit of a change. If that commit fails, the two differ, and writes take the longer way.
CREATE SEQUENCE epoch_guard.generation;
CREATE FUNCTION epoch_guard.publish_generation() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM setval('epoch_guard.generation', NEW.generation);
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER publish_generation AFTER INSERT OR UPDATE ON epoch_guard.config
    INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION epoch_guard.publish_generation();
ALTER TABLE epoch_guard.config ENABLE ALWAYS TRIGGER publish_generation;
DO $$ BEGIN PERFORM setval('epoch_guard.generation', generation) FROM epoch_guard.config; END $$;

-- The `verified_under` of certificates that need no verification now.
CREATE FUNCTION epoch_guard.verified_now() RETURNS bigint LANGUAGE sql AS $$
    SELECT epoch_guard.start_id()
        OPERATOR(pg_catalog.#) pg_catalog.pg_sequence_last_value('epoch_guard.generation')
$$;

-- Refuses a grant that has ended, or may have.
CREATE FUNCTION epoch_guard.require_standing(
    standing text, claims epoch_guard.claims, cutoff bigint, facts jsonb
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    challenge CONSTANT text := epoch_guard.challenge_for(cutoff);
BEGIN
    IF standing = 'ended' THEN
        PERFORM epoch_guard.refuse('EPOCH_SUPERSEDED', 'reseeded',
            format('the grant of epoch %s had ended when the guard was reseeded', claims.epoch),
            'stop and save your work; do not retry', facts);
    ELSIF standing = 'unproven' THEN
        PERFORM epoch_guard.refuse('NOT_READY', 'reseed',
            format('this database may lack fences (a restore, copy, crash, failover or new guard), '
                || 'so the grant of epoch %s must prove that it is still held', claims.epoch),
            format('present once the certificate from `epochctl certify SCOPE --epoch %s --audience %s` '
                || '(beside the grant''s own audience), or retry with one issued after %s, which '
                || '`epochctl run` puts into EPOCH_CERT_FILE; if the cluster gives none, stop '
                || 'and save your work',
                claims.epoch, challenge, date_trunc('second', to_timestamp(cutoff / 1000.0 + 1))),
            facts || jsonb_build_object('challenge', challenge));
    END IF;
END $$;

-- Verifies the certificate, locks the scope's fence, and raises it or refuses: decide_advance.
-- `intent` and `payload_sha256` only serve to word a refusal. `raised` is NULL if the wait for
-- the lock ran out: see await_fence().
CREATE OR REPLACE FUNCTION epoch_guard.lock_fence(
    certificate text, scope text, operation text, config epoch_guard.config,
    intent text, payload_sha256 bytea, OUT fence epoch_guard.fence, OUT raised boolean
) LANGUAGE plpgsql SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    hash CONSTANT bytea := sha256(convert_to(certificate, 'UTF8'));
    -- What was verified before a start of the server is verified again.
    generation CONSTANT bigint := config.generation # epoch_guard.start_id();
    claims epoch_guard.claims;
    payload jsonb;
    cutoff bigint;
    standing text;
    locked record;
    facts jsonb;
    detail jsonb;
    recorded boolean;
BEGIN
    raised := false;
    SELECT * INTO fence FROM epoch_guard.fence f
    WHERE f.scope = scope AND hash = ANY (f.verified) AND f.verified_under = generation
    FOR UPDATE;
    IF fence.verified_until > clock_timestamp() THEN
        RETURN;
    END IF;

    PERFORM epoch_guard.require_name('scope', scope, 512);
    facts := jsonb_build_object('operation', operation, 'scope', scope, 'intent', intent);
    payload := epoch_guard.unverified(certificate);
    -- The challenge in an answer does not count as an audience. standing() checks it.
    IF config.audience IS NULL AND payload #> '{aud,1}' IS NULL THEN
        config.audience := epoch_guard.answer_in(payload);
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
    PERFORM epoch_guard.demand(claims.scope = scope COLLATE "C", 'scope',
        format('the certificate is for the scope %s, the write for %s',
            epoch_guard.shown(claims.scope), epoch_guard.shown(scope)),
        'present the certificate of the scope that you write to', facts);

    cutoff := epoch_guard.cutoff(config);
    standing := epoch_guard.standing(payload, config, cutoff);
    fence := ROW(scope, NULL, NULL, 0, 0, generation, claims.valid_until, ARRAY[hash],
        claims.incarnation, claims.epoch, clock_timestamp(), claims.origin, claims.holder);
    -- A grant that is refused below anyway ends nobody's transaction.
    locked := epoch_guard.await_fence(fence, standing IN ('good', 'restarted'));
    fence := locked.fence;
    raised := locked.inserted;
    IF raised IS NULL THEN
        RETURN;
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
    END IF;
    PERFORM epoch_guard.require_standing(standing, claims, cutoff, facts);
    IF epoch_guard.answer_in(payload) IS NOT NULL THEN
        INSERT INTO epoch_guard.proof VALUES (scope, claims.epoch, cutoff, epoch_guard.start_id())
        ON CONFLICT ON CONSTRAINT proof_pkey DO UPDATE
        SET epoch = excluded.epoch, cutoff = excluded.cutoff, start_id = excluded.start_id;
    END IF;
    PERFORM epoch_guard.leave_witness();
    -- A fence that has risen must survive a crash.
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'local', true);
    END IF;

    IF raised THEN
        RETURN;
    ELSIF (claims.incarnation, claims.epoch) > (fence.incarnation, fence.epoch) THEN
        raised := true;
        UPDATE epoch_guard.fence f SET incarnation = claims.incarnation, epoch = claims.epoch,
            origin = claims.origin, holder = claims.holder, raised_at = clock_timestamp(),
            admitted_by = NULL, verified = ARRAY[hash], verified_under = generation,
            verified_until = claims.valid_until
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
            verified_under = generation,
            verified_until = least(fence.verified_until, claims.valid_until)
        WHERE f.scope = scope RETURNING f.* INTO fence;
    END IF;
END $$;

-- admit() for every case. All is NULL if the wait for the lock ran out.
CREATE OR REPLACE FUNCTION epoch_guard.decide(
    certificate text, scope text, intent text, payload_sha256 bytea, expected_revision bigint,
    OUT replayed boolean, OUT revision bigint, OUT outcome bytea
) LANGUAGE plpgsql AS $$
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
            certificate, scope, 'write', epoch_guard.pinned_config(), intent, payload_sha256);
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

    UPDATE epoch_guard.fence f SET revision = revision,
        intents = f.intents + (intent IS NOT NULL)::integer, admitted_by = pg_current_xact_id()
    WHERE f.scope = scope;
    IF intent IS NOT NULL AND fence.intents % 64 = 63 THEN
        PERFORM epoch_guard.forget_intents(scope, fence.intents + 1, epoch_guard.pinned_config());
    END IF;
END $$;

-- admit() in the common case: the holder writes again, with a certificate that has verified.
-- Returns the revision; NULL in any other case.
--
-- Every write pays for each statement and setting here. So instead of SET search_path, every name
-- has its schema, operators too.
-- enable_seqscan: a scan of a small table would make all SERIALIZABLE writers conflict.
CREATE FUNCTION epoch_guard.admit_known(certificate text, scope text, expected_revision bigint)
RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET enable_seqscan = off AS $$
#variable_conflict use_variable
DECLARE
    hash CONSTANT pg_catalog.bytea := pg_catalog.sha256(pg_catalog.convert_to(certificate, 'UTF8'));
    revision bigint;
    until pg_catalog.timestamptz;
BEGIN
    IF NOT epoch_guard.announce_first(epoch_guard.mark(hash)) THEN
        PERFORM epoch_guard.announce(epoch_guard.mark(hash));
    END IF;
    UPDATE epoch_guard.fence f
    SET revision = f.revision OPERATOR(pg_catalog.+) 1, admitted_by = pg_catalog.pg_current_xact_id()
    WHERE f.scope OPERATOR(pg_catalog.=) scope AND hash OPERATOR(pg_catalog.=) ANY (f.verified)
        AND f.holder IS NOT NULL
        AND f.revision OPERATOR(pg_catalog.=) coalesce(expected_revision, f.revision)
        AND f.verified_under OPERATOR(pg_catalog.=) epoch_guard.verified_now()
    RETURNING f.revision, f.verified_until INTO revision, until;
    -- Only now, because the wait for the lock may have been long.
    IF until OPERATOR(pg_catalog.<=) pg_catalog.clock_timestamp() THEN
        PERFORM epoch_guard.verify_again(certificate, scope);
    END IF;
    RETURN revision;
END $$;

CREATE FUNCTION epoch_guard.verify_again(certificate text, scope text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM epoch_guard.lock_fence(certificate, scope, 'write', epoch_guard.pinned_config(), NULL, NULL);
END $$;

-- admit() in every other case. All is NULL if the wait for the lock ran out.
CREATE FUNCTION epoch_guard.try_admit(
    certificate text, scope text, intent text, payload text, expected_revision bigint,
    payload_sha256 bytea
) RETURNS record LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
BEGIN
    IF length(payload_sha256) <> 32 OR payload IS NOT NULL AND payload_sha256 IS NOT NULL THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'payload',
            'payload_sha256 does not have 32 bytes, or comes with a payload',
            'give the payload or its SHA-256');
    END IF;
    RETURN epoch_guard.decide(certificate, scope, intent,
        coalesce(payload_sha256, sha256(convert_to(coalesce(payload, ''), 'UTF8'))),
        expected_revision);
END $$;

-- Admits one write to `scope` in the caller's transaction, and locks the fence until it ends.
-- If `replayed` comes back true, the intent took effect before: skip the write, and commit.
-- It runs with the caller's rights, which end_stalled() needs.
CREATE OR REPLACE FUNCTION epoch_guard.admit(
    certificate text, scope text, intent text DEFAULT NULL, payload text DEFAULT NULL,
    expected_revision bigint DEFAULT NULL, payload_sha256 bytea DEFAULT NULL,
    OUT replayed boolean, OUT revision bigint, OUT outcome bytea
) LANGUAGE plpgsql AS $$
DECLARE
    decision record;
BEGIN
    revision := CASE WHEN intent IS NULL
        THEN epoch_guard.admit_known(certificate, scope, expected_revision) END;
    replayed := false;
    WHILE revision IS NULL LOOP
        decision := epoch_guard.try_admit(
            certificate, scope, intent, payload, expected_revision, payload_sha256);
        replayed := coalesce(decision.replayed, epoch_guard.end_stalled());
        revision := decision.revision;
        outcome := decision.outcome;
    END LOOP;
END $$;

-- Stores what a replay of the intent returns.
CREATE OR REPLACE FUNCTION epoch_guard.finish(scope text, intent text, outcome bytea) RETURNS void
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
            AND f.admitted_by = i.admitted_by AND age(f.xmin) <= 0);
    IF NOT FOUND THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'not_admitted',
            format('this transaction has not admitted the intent %s in the scope %s',
                epoch_guard.shown(intent), epoch_guard.shown(scope)),
            'call finish in the transaction of its admit, and not after a replay');
    END IF;
END $$;

-- advance() with the owner's rights. `raised` is NULL if the wait for the lock ran out.
CREATE FUNCTION epoch_guard.try_advance(
    certificate text, scope text, OUT raised boolean, OUT incarnation uuid, OUT epoch bigint
) LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
BEGIN
    PERFORM epoch_guard.announce(epoch_guard.mark(sha256(convert_to(certificate, 'UTF8'))));
    SELECT l.raised, (l.fence).incarnation, (l.fence).epoch INTO raised, incarnation, epoch
    FROM epoch_guard.lock_fence(
        certificate, scope, 'barrier', epoch_guard.pinned_config(), NULL, NULL) l;
END $$;

-- The barrier: raises the fence without a write. It opens no protected table.
CREATE OR REPLACE FUNCTION epoch_guard.advance(
    certificate text, scope text, OUT raised boolean, OUT incarnation uuid, OUT epoch bigint
) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOOP
        SELECT * INTO raised, incarnation, epoch FROM epoch_guard.try_advance(certificate, scope);
        EXIT WHEN raised IS NOT NULL;
        PERFORM epoch_guard.end_stalled();
    END LOOP;
END $$;

-- Keeps a refusal: call it after the rollback, with the error's DETAIL. The rollback also undid a
-- raise of the fence. Pass the certificate, and the raise is made again, with the caller's rights.
ALTER FUNCTION epoch_guard.record_refusal RENAME TO keep_refusal;
CREATE FUNCTION epoch_guard.record_refusal(detail jsonb, certificate text DEFAULT NULL)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF detail -> 'raises_fence' = 'true' AND certificate IS NOT NULL THEN
        BEGIN
            PERFORM epoch_guard.advance(certificate, detail ->> 'scope');
        EXCEPTION WHEN SQLSTATE 'ZE000' THEN
            -- A higher epoch came meanwhile, or the certificate expired.
            NULL;
        END;
    END IF;
    PERFORM epoch_guard.keep_refusal(detail);
END $$;

-- Tells the guard which grants are current, so that none has to answer a challenge. `epoch` is one
-- that the cluster has just issued, in any scope, and `log_index` its certificate's `fence.index`.
-- `grants` are those it held after that, as [{"scope": ..., "epoch": ...}]. Every other grant of
-- before is refused from now on.
CREATE FUNCTION epoch_guard.reseed(incarnation uuid, epoch bigint, grants jsonb, log_index bigint)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    config CONSTANT epoch_guard.config := epoch_guard.pinned_config();
    issued CONSTANT timestamptz := to_timestamp(epoch / 1024000.0);
BEGIN
    IF (incarnation = (config.bundle ->> 'incarnation')::uuid) IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'incarnation',
            format('the trust bundle is not of the incarnation %s', incarnation),
            'import the cluster''s bundles first');
    ELSIF (issued
        BETWEEN clock_timestamp() - interval '10 minutes' AND clock_timestamp() + interval '366 days'
    ) IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'epoch',
            format('epoch %s was not issued in the last ten minutes', epoch),
            'use a fresh one, and check the clocks of the cluster and the database');
    ELSIF log_index IS NULL AND issued > clock_timestamp() + config.skew THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'epoch',
            'the cluster''s time is ahead, so epochs do not tell old grants from new ones',
            'pass log_index too, or run `epochctl guard reseed`');
    END IF;
    -- Epochs of one millisecond are not ordered across scopes, so the floor is the next one.
    UPDATE epoch_guard.config c SET generation = c.generation + 1,
        floor_incarnation = incarnation, floor_epoch = ((epoch >> 10) + 1) << 10 WHERE c.single;
    PERFORM epoch_guard.cutoff(config), epoch_guard.leave_witness();
    UPDATE epoch_guard.last_reseed r SET log_index = log_index,
        cutoff = epoch_guard.raise_cutoff('epoch_guard.copy_cutoff', 0) WHERE r.single;
    DELETE FROM epoch_guard.reseeded WHERE true;
    INSERT INTO epoch_guard.reseeded
    SELECT g.scope, max(g.epoch) FROM jsonb_to_recordset(grants) g (scope text, epoch bigint)
    GROUP BY g.scope;
END $$;

CREATE OR REPLACE FUNCTION epoch_guard.reseed(incarnation uuid, epoch bigint, grants jsonb DEFAULT '[]')
RETURNS void LANGUAGE sql AS $$
    SELECT epoch_guard.reseed(incarnation, epoch, grants, NULL)
$$;

-- Whether this transaction may change the scope's rows without an admission. Step 11 says when.
CREATE FUNCTION epoch_guard.is_exempt(scope text) RETURNS boolean LANGUAGE sql AS 'SELECT false';

-- Refuses a change of a row whose scope this transaction has not admitted, unless it is exempt.
CREATE FUNCTION epoch_guard.require_exemption(scope text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT epoch_guard.is_exempt(scope) THEN
        PERFORM epoch_guard.refuse('PERMISSION_DENIED', 'not_admitted',
            CASE WHEN scope IS NULL THEN 'the row has no scope, because a column of it is NULL'
                ELSE format('this transaction has not admitted the row''s scope %s',
                    epoch_guard.shown(scope)) END,
            'acquire exactly this scope, and admit it first in the same transaction; '
                || 'after a replay, skip the write',
            jsonb_build_object('operation', 'write', 'scope', left(scope, 512)));
    END IF;
END $$;

-- Refuses unless this transaction has admitted the row's scope, and its new one if that differs.
-- It is the WHEN condition of the row triggers. It never returns true, so no event is queued,
-- however many rows a statement changes. Every name has its schema, as in admit_known().
-- It leaves `target` in a setting, which tells refuse_change() that the table has its row triggers.
-- Both scopes begin with `prefix`: PostgreSQL parses the condition anew for each statement, so a
-- shorter one costs less.
CREATE FUNCTION epoch_guard.require_admission(prefix text, rest text, new_rest text, target regclass)
RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER SET enable_seqscan = off AS $$
BEGIN
    -- Another database counts its transactions anew, so the id alone would open a restored table.
    -- A row that this transaction has written has no age.
    PERFORM FROM epoch_guard.fence f
    WHERE f.scope OPERATOR(pg_catalog.=) (prefix OPERATOR(pg_catalog.||) rest)
        AND f.admitted_by OPERATOR(pg_catalog.=) pg_catalog.pg_current_xact_id()
        AND pg_catalog.age(f.xmin) OPERATOR(pg_catalog.<=) 0;
    IF (FOUND AND new_rest OPERATOR(pg_catalog.=) rest) IS NOT TRUE THEN
        IF NOT FOUND THEN
            PERFORM epoch_guard.require_exemption(prefix OPERATOR(pg_catalog.||) rest);
        END IF;
        IF (new_rest OPERATOR(pg_catalog.=) rest OR coalesce(rest, new_rest) IS NULL) IS NOT TRUE THEN
            RETURN epoch_guard.require_admission(prefix, new_rest, new_rest, target);
        END IF;
    END IF;
    RETURN pg_catalog.set_config('epochd.checked', target::pg_catalog.oid::pg_catalog.text, true) IS NULL;
END $$;

-- For the triggers of step 6.
CREATE OR REPLACE FUNCTION epoch_guard.require_admission(scope text, new_scope text) RETURNS boolean
LANGUAGE sql AS $$
    SELECT epoch_guard.require_admission('', scope, new_scope, 0)
$$;

CALL epoch_guard.allow_added('admit_known', 'try_admit', 'try_advance', 'record_refusal');
CALL epoch_guard.set_privileges();
COMMIT;
