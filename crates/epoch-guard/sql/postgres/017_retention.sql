-- Step 17: intents expire, one-time scopes can be forgotten, and no setting opens a table that has lost
-- its row triggers.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (17, false);

-- First, while this transaction holds nothing that a gateway needs. It rewrites no row, and only the
-- gateways' short transactions use this table.
ALTER TABLE epoch_guard.guess ADD intent text COLLATE "C", ADD used_at timestamptz NOT NULL DEFAULT now();
DROP INDEX epoch_guard.guess_scope_revision_idx;

CREATE TABLE epoch_guard.forget_rule (
    prefix text COLLATE "C" PRIMARY KEY,
    after interval NOT NULL
);
CREATE TABLE epoch_guard.floor (
    prefix text COLLATE "C" PRIMARY KEY,
    incarnation uuid NOT NULL,
    epoch bigint NOT NULL
);
CREATE TABLE epoch_guard.sweep_pass (
    target text PRIMARY KEY,
    began_ms bigint NOT NULL DEFAULT 0,
    next_page bigint
);
CREATE UNLOGGED TABLE epoch_guard.sweep_request (is_last boolean NOT NULL);

CREATE SEQUENCE epoch_guard.floor_epoch_bound MINVALUE 0;
CREATE SEQUENCE epoch_guard.floor_incarnation_bound MINVALUE -9223372036854775808;
CREATE SEQUENCE epoch_guard.newest_epoch;
CREATE SEQUENCE epoch_guard.next_sweep_ms MINVALUE 0;

CREATE FUNCTION epoch_guard.duration_ms(duration interval) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT (date_part('epoch', duration) * 1000)::bigint
$$;

CREATE VIEW epoch_guard.swept_tables AS
    SELECT t.position, t.target, t.relation, epoch_guard.duration_ms(t.age) AS age_ms
    FROM epoch_guard.config, (SELECT min(after) AS after FROM epoch_guard.forget_rule) shortest, LATERAL (VALUES
        (1, 'intent', 'epoch_guard.intent'::regclass, intent_age),
        (2, 'guess', 'epoch_guard.guess'::regclass, intent_age),
        (3, 'call', 'epoch_guard.call'::regclass, after),
        (4, 'fence', 'epoch_guard.fence'::regclass, after)
    ) t (position, target, relation, age) WHERE t.age IS NOT NULL;

-- Generated from ../postgres-source, which has the comments. Edit only above or below.
SET LOCAL check_function_bodies = off;

CREATE OR REPLACE FUNCTION epoch_guard.admit_known(certificate text, scope text, expected_revision bigint)
 RETURNS bigint
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET enable_seqscan TO 'off'
AS $function$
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
    SET revision = f.revision OPERATOR(pg_catalog.+) 1, admitted_by = pg_catalog.pg_current_xact_id(),
        admitted_in = epoch_guard.now_ms()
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
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.ago(duration interval)
 RETURNS timestamp with time zone
 LANGUAGE sql
AS $function$
    SELECT clock_timestamp() - make_interval(secs => date_part('epoch', duration))
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.agreed_now_ms()
 RETURNS bigint
 LANGUAGE sql
AS $function$
    SELECT least(epoch_guard.now_ms(), coalesce(pg_sequence_last_value('epoch_guard.newest_epoch') >> 10, 0))
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.await_fence(first epoch_guard.fence, may_end boolean, OUT fence epoch_guard.fence, OUT inserted boolean)
 RETURNS record
 LANGUAGE plpgsql
AS $function$
DECLARE
    lock_timeout CONSTANT text := current_setting('lock_timeout');
    patience interval;
    wait interval;
    share float8;
    stalled text[];
BEGIN
    PERFORM epoch_guard.announce(-first.epoch),
        epoch_guard.announce(epoch_guard.mark(int8send(-first.epoch) || convert_to(first.scope, 'UTF8')));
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
            -- Before a scope's first write there is no row to lock: the insert is the lock.
            LOOP
                INSERT INTO epoch_guard.fence AS f SELECT (first).* ON CONFLICT DO NOTHING;
                inserted := FOUND;
                SELECT * INTO fence FROM epoch_guard.fence f WHERE f.scope = first.scope FOR UPDATE;
                -- A sweep can delete the fence between the two.
                EXIT WHEN FOUND;
            END LOOP;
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

CREATE OR REPLACE FUNCTION epoch_guard.await_older_transactions()
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    older text[];
    processes text;
BEGIN
    IF (SELECT array_agg(version) FROM epoch_guard.migration
        WHERE version IN (1, 17) AND applied_at = now()) = '{17}' THEN
        PERFORM epoch_guard.refuse('NOT_READY', 'upgrade', 'this transaction has upgraded the guard',
            'commit it, and call forget() in another one');
    END IF;
    FOR try IN 1..150 LOOP
        SELECT array_agg(virtualtransaction), string_agg(pid::text, ', ') INTO older, processes FROM (
            SELECT virtualtransaction, pid FROM pg_locks
            WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
                AND pid <> pg_backend_pid() AND (older IS NULL OR virtualtransaction = ANY (older))
                -- Not VACUUM.
                AND mode <> 'ShareUpdateExclusiveLock'
            GROUP BY virtualtransaction, pid
            -- Only today's functions use that sequence.
            HAVING bool_or(relation IN ('epoch_guard.fence'::regclass, 'epoch_guard.config'::regclass))
                AND NOT bool_or(relation = 'epoch_guard.next_sweep_ms'::regclass)
        ) transactions;
        IF older IS NULL THEN
            RETURN;
        END IF;
        PERFORM pg_sleep(0.02);
    END LOOP;
    PERFORM epoch_guard.refuse('NOT_READY', 'upgrade',
        format('the first rule waits for open transactions that may be older than the guard''s upgrade, '
            || 'in the processes %s', processes),
        'try again when they have ended (see pg_stat_activity)');
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.batch_pages()
 RETURNS integer
 LANGUAGE sql
 IMMUTABLE
AS $function$
    SELECT 16
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.batch_places(page bigint)
 RETURNS tid[]
 LANGUAGE plpgsql
 IMMUTABLE
AS $function$
BEGIN
    RETURN ARRAY(SELECT format('(%s,%s)', block, item)::tid
        FROM generate_series(page, page + epoch_guard.batch_pages() - 1) block,
            generate_series(1, current_setting('block_size')::integer / 28) item);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.check_statement(operation text, target regclass, template text)
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
BEGIN
    IF operation <> 'TRUNCATE'
        AND EXISTS (SELECT FROM pg_trigger WHERE tgrelid = target AND tgname = 'epoch_protect_update'
            AND pg_get_triggerdef(oid) IS NOT NULL)
        OR epoch_guard.is_exempt(NULL) THEN
        RETURN;
    ELSIF operation = 'TRUNCATE' THEN
        -- It also removes rows that its snapshot cannot see, so no admission covers it.
        PERFORM epoch_guard.refuse('PERMISSION_DENIED', 'not_admitted',
            format('TRUNCATE is not allowed on the protected table %s', target),
            'admit the rows'' scopes and DELETE them, or call override() first',
            '{"operation": "write"}');
    END IF;
    PERFORM epoch_guard.refuse('NOT_READY', 'unprotected',
        format('the table %s has lost the triggers for its scope template %s: one of those columns '
            || 'was dropped, or it was detached as a partition', target, epoch_guard.shown(template)),
        'have the table''s owner call protect() with a new template, or unprotect()');
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.claim_pass(target text)
 RETURNS epoch_guard.sweep_pass
 LANGUAGE sql
AS $function$
    INSERT INTO epoch_guard.sweep_pass AS p VALUES ($1)
    ON CONFLICT (target) DO UPDATE SET next_page = p.next_page RETURNING p.*
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.configure(name text, value text)
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
#variable_conflict use_variable
DECLARE
    allowed text;
BEGIN
    name := replace(lower(btrim(name)), '-', '_');
    value := nullif(epoch_guard.trimmed(value), '');
    SELECT s.allowed INTO allowed FROM epoch_guard.settings s WHERE s.name = name;
    IF NOT FOUND THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'setting',
            format('there is no setting %s', epoch_guard.shown(name)),
            'use one of ' || (SELECT string_agg(s.name, ', ') FROM epoch_guard.settings s));
    END IF;
    IF name = 'outcome_bytes' THEN
        value := pg_size_bytes(regexp_replace(value, '([km])i?b?$', E'\\1B', 'i'));
    ELSIF name = 'intent_age' THEN
        PERFORM epoch_guard.reschedule_sweep();
    ELSIF name = 'intents_per_scope' AND lower(value) = 'unlimited' THEN
        value := epoch_guard.unlimited();
    ELSIF name IN ('intents_per_scope', 'refusals') THEN
        value := translate(value, '_,', '');
    ELSIF name = 'patience' THEN
        UPDATE epoch_guard.patience p SET patience = value::interval WHERE p.single;
        RETURN;
    END IF;
    EXECUTE format('UPDATE epoch_guard.config SET generation = generation + 1, %1$I = %2$L
        WHERE %1$I IS DISTINCT FROM %2$L', name, value);
    PERFORM epoch_guard.require_rules_outlast_intents() WHERE name = 'intent_age';
EXCEPTION WHEN data_exception OR integrity_constraint_violation THEN
    PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'setting',
        format('the setting %s cannot be %s', name, epoch_guard.shown(value)), 'give ' || allowed);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.continue_pass(swept epoch_guard.swept_tables)
 RETURNS bigint
 LANGUAGE plpgsql
AS $function$
DECLARE
    now_ms CONSTANT bigint := epoch_guard.now_ms();
    period_ms CONSTANT bigint := swept.age_ms / 20;
    pass epoch_guard.sweep_pass := epoch_guard.claim_pass(swept.target);
    config CONSTANT epoch_guard.config := epoch_guard.pinned_config();
BEGIN
    IF pass.next_page IS NULL THEN
        IF now_ms - pass.began_ms BETWEEN 0 AND period_ms - 1 THEN
            RETURN pass.began_ms + period_ms;
        END IF;
        pass.began_ms := now_ms;
        pass.next_page := 0;
    END IF;
    CASE swept.target
        WHEN 'intent' THEN PERFORM epoch_guard.sweep_intents(pass.next_page, config);
        WHEN 'guess' THEN PERFORM epoch_guard.sweep_guesses(pass.next_page, config);
        WHEN 'call' THEN PERFORM epoch_guard.sweep_calls(pass.next_page);
        WHEN 'fence' THEN PERFORM epoch_guard.sweep_fences(pass.next_page, config);
    END CASE;
    pass.next_page := pass.next_page + epoch_guard.batch_pages();
    IF pass.next_page * current_setting('block_size')::bigint >= pg_relation_size(swept.relation) THEN
        pass.next_page := NULL;
    END IF;
    UPDATE epoch_guard.sweep_pass p SET began_ms = pass.began_ms, next_page = pass.next_page
    WHERE p.target = pass.target;
    RETURN CASE WHEN pass.next_page IS NULL THEN pass.began_ms + period_ms ELSE 0 END;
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

CREATE OR REPLACE FUNCTION epoch_guard.decide_call(fence epoch_guard.fence, raised boolean, call jsonb, intent text)
 RETURNS jsonb
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
DECLARE
    id CONSTANT uuid := call ->> 'id';
    request CONSTANT bytea := decode(call ->> 'payload_sha256', 'hex');
    payload CONSTANT bytea := coalesce(decode(call ->> 'addressed', 'hex'), request);
    expected CONSTANT numeric := call ->> 'expected_revision';
    reused CONSTANT text :=
        'the intent id was used before with another payload; use a new intent id for a new action';
    recorded CONSTANT epoch_guard.intent := epoch_guard.live_intent(fence.scope, intent);
    blocker record;
BEGIN
    IF epoch_guard.is_proof_used(call) THEN
        RETURN epoch_guard.call_refused('CERTIFICATE_INVALID',
            'the proof was used before; make a fresh one, with a new jti, for every request');
    ELSIF id IS NOT NULL AND fence.holder IS NULL THEN
        RETURN epoch_guard.call_refused('CERTIFICATE_INVALID',
            'the certificate has no holder, and is good for barriers only');
    ELSIF recorded.payload_sha256 IN (payload, request) THEN
        RETURN jsonb_build_object('replay', jsonb_build_object(
            'revision', recorded.revision, 'outcome_hex', encode(recorded.outcome, 'hex')));
    ELSIF epoch_guard.is_same_request(recorded.payload_sha256, request) THEN
        RETURN epoch_guard.call_refused('INTENT_REUSED',
            'this request was made before under this intent id, but to another upstream or with other '
            || 'credentials; if it is another action, give it another intent id; if it is the same one, '
            || 'do not repeat it, and have the gateway''s operator set `party` or `upstream_name`');
    ELSIF recorded.intent IS NOT NULL THEN
        RETURN epoch_guard.call_refused('INTENT_REUSED', reused);
    ELSIF expected <> fence.revision THEN
        RETURN epoch_guard.call_refused('REVISION_MISMATCH', format('the content is at revision %s, '
            || 'not %s; read again and redo the change on what is there', fence.revision, expected));
    END IF;

    -- The open call that this one must not overtake or repeat.
    SELECT * INTO blocker FROM (
        SELECT c.id, c.state = 'in_doubt' AS in_doubt, is_same_request,
            (c.incarnation, c.epoch) <> (fence.incarnation, fence.epoch) AS is_older,
            (c.intent = intent OR (c.state = 'in_doubt' OR intent IS NULL) AND is_same_request)
                IS TRUE AS is_same
        FROM epoch_guard.calls c, epoch_guard.is_same_request(c.payload_sha256, request)
        WHERE c.scope = fence.scope AND c.resolved IS NULL
    ) o WHERE is_older OR is_same OR expected IS NOT NULL ORDER BY is_same DESC, in_doubt DESC LIMIT 1;
    IF blocker.is_same AND NOT (blocker.is_same_request OR blocker.in_doubt OR blocker.is_older) THEN
        RETURN epoch_guard.call_refused('INTENT_REUSED', reused);
    ELSIF blocker.id IS NOT NULL THEN
        RETURN jsonb_build_object('blocked', jsonb_build_object(
            'call', blocker.id, 'in_doubt', blocker.in_doubt,
            'is_repeat', blocker.is_same AND NOT blocker.is_older, 'raised', raised));
    ELSIF id IS NULL THEN
        RETURN jsonb_build_object('barrier',
            jsonb_build_object('raised', raised, 'revision', fence.revision));
    END IF;
    INSERT INTO epoch_guard.call VALUES (id, fence.scope, fence.incarnation, fence.epoch, fence.holder,
        intent, payload, call ->> 'summary', call ->> 'check', clock_timestamp(),
        clock_timestamp() + (call ->> 'lease_ms')::bigint * interval '1 ms');
    PERFORM epoch_guard.record_use(fence.scope);
    RETURN '"in_flight"';
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.defer_sweep(is_last boolean)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    request tid;
BEGIN
    -- The writer may have run SET CONSTRAINTS ALL IMMEDIATE.
    SET CONSTRAINTS epoch_guard.sweep_at_commit DEFERRED;
    -- Not even for maintenance of this table does a writer wait.
    LOCK epoch_guard.sweep_request IN ROW EXCLUSIVE MODE NOWAIT;
    INSERT INTO epoch_guard.sweep_request VALUES (is_last) RETURNING ctid INTO request;
    DELETE FROM epoch_guard.sweep_request WHERE ctid = request;
EXCEPTION WHEN lock_not_available THEN
    RETURN;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.delete_scopes(scopes text[], trusted uuid)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
BEGIN
    WITH deleted AS (
        DELETE FROM epoch_guard.fence f WHERE f.scope = ANY (scopes)
        -- An override's fence stands for a cutoff (scope_cutoff), which the floor takes over.
        RETURNING f.scope,
            CASE f.origin WHEN 'override' THEN trusted ELSE f.incarnation END AS incarnation,
            CASE f.origin WHEN 'override' THEN (epoch_guard.to_ms(f.raised_at) + 1) << 10 ELSE f.epoch END AS epoch
    )
    INSERT INTO epoch_guard.floor AS stored
    SELECT DISTINCT ON (r.prefix) r.prefix, d.incarnation, d.epoch
    FROM deleted d LEFT JOIN epoch_guard.rule_for(d.scope) r ON true
    ORDER BY r.prefix, d.incarnation DESC, d.epoch DESC
    ON CONFLICT (prefix) DO UPDATE SET incarnation = excluded.incarnation, epoch = excluded.epoch
    WHERE (excluded.incarnation, excluded.epoch) > (stored.incarnation, stored.epoch);
    PERFORM epoch_guard.publish_floor_bounds();

    DELETE FROM epoch_guard.call_order WHERE scope = ANY (scopes);
    DELETE FROM epoch_guard.guess WHERE scope = ANY (scopes);
    -- A gateway locks the proof before the fence.
    DELETE FROM epoch_guard.proof WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM epoch_guard.proof WHERE scope = ANY (scopes) FOR UPDATE SKIP LOCKED));
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.drop_triggers(target regclass)
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    command text;
BEGIN
    FOR command IN
        -- A partition's copy of a trigger goes with the original.
        SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger
        WHERE tgrelid IN (SELECT epoch_guard.table_tree(target)) AND tgparentid = 0
            AND tgfoid = 'epoch_guard.refuse_change'::regproc
        -- epoch_protect_update last, when the table is locked: refuse_change() locks the two in that order.
        ORDER BY tgname
    LOOP
        EXECUTE command;
    END LOOP;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.enter_ledger()
 RETURNS void
 LANGUAGE plpgsql
AS $function$
BEGIN
    PERFORM set_config('idle_in_transaction_session_timeout', '3s', true);
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.finish(scope text, intent text, outcome bytea)
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET enable_sort TO 'off'
AS $function$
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
    WHERE i.ctid = (SELECT own.ctid FROM epoch_guard.intent own
            WHERE own.scope = scope AND own.intent BETWEEN intent AND intent
                AND own.admitted_by = pg_current_xact_id() ORDER BY own.intent)
        AND EXISTS (SELECT FROM epoch_guard.fence f WHERE f.scope = scope
            AND f.admitted_by = i.admitted_by AND age(f.xmin) <= 0);
    IF NOT FOUND THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'not_admitted',
            format('this transaction has not admitted the intent %s in the scope %s',
                epoch_guard.shown(intent), epoch_guard.shown(scope)),
            'call finish in the transaction of its admit, and not after a replay');
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.finish_call(id uuid, outcome bytea, cause text, resolver text, note text)
 RETURNS TABLE(revision bigint, corrected boolean)
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
AS $function$
#variable_conflict use_variable
DECLARE
    config CONSTANT epoch_guard.config := epoch_guard.pinned_config();
    fence epoch_guard.fence;
    ended epoch_guard.call;
    done epoch_guard.intent;
BEGIN
    PERFORM epoch_guard.enter_ledger();
    SELECT * INTO fence FROM epoch_guard.fence f
    WHERE f.scope = (SELECT c.scope FROM epoch_guard.call c WHERE c.id = id) FOR UPDATE;
    SELECT * INTO ended FROM epoch_guard.call c WHERE c.id = id AND CASE
        WHEN resolver IS NULL THEN c.resolved IS NULL OR c.resolved = 'not_done' AND outcome IS NOT NULL
        ELSE c.resolved IS NULL AND (c.cause IS NOT NULL OR c.doubt_at <= clock_timestamp())
    END FOR UPDATE;
    IF NOT FOUND OR fence.scope IS NULL THEN
        RETURN;
    END IF;
    corrected := ended.resolved IS NOT NULL;
    revision := fence.revision + (outcome IS NOT NULL)::integer;
    IF outcome IS NOT NULL THEN
        IF ended.intent IS NOT NULL THEN
            done := ROW(ended.scope, ended.intent, fence.intents + 1, revision, pg_current_xact_id(),
                clock_timestamp(), ended.payload_sha256,
                CASE WHEN length(outcome) <= config.outcome_bytes THEN outcome END);
            INSERT INTO epoch_guard.intent SELECT (done).* ON CONFLICT ON CONSTRAINT intent_pkey DO NOTHING;
            IF NOT FOUND THEN
                PERFORM epoch_guard.replace_if_expired(done);
            END IF;
        END IF;
        UPDATE epoch_guard.fence f SET revision = revision, intents = coalesce(done.number, f.intents),
            admitted_by = NULL, admitted_in = epoch_guard.now_ms()
        WHERE f.scope = ended.scope;
        IF done.number % 64 = 0 THEN
            PERFORM epoch_guard.forget_intents(ended.scope, done.number, config);
        END IF;
    END IF;
    IF cause IS NOT NULL THEN
        UPDATE epoch_guard.call c SET cause = cause, doubt_at = clock_timestamp() WHERE c.id = id;
    ELSIF resolver IS NOT NULL THEN
        PERFORM epoch_guard.record_use(ended.scope);
        UPDATE epoch_guard.call c SET resolved_by = resolver, note = note, resolved_at = clock_timestamp(),
            resolved = CASE WHEN outcome IS NULL THEN 'not_done' ELSE 'done' END
        WHERE c.id = id;
    ELSIF corrected THEN
        UPDATE epoch_guard.call c SET resolved = 'done',
            note = c.note || ' (resolved as not done, but the upstream answered later)'
        WHERE c.id = id;
    ELSE
        DELETE FROM epoch_guard.call c WHERE c.id = id;
    END IF;
    RETURN NEXT;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.forget(prefix text, after interval)
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
#variable_conflict use_variable
BEGIN
    PERFORM epoch_guard.require_name('prefix', prefix, 512);
    IF prefix ~ '([*%]|[{].*[}])$' THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'prefix',
            format('the prefix %s ends like a pattern, but is compared as plain text', epoch_guard.shown(prefix)),
            'give only what the scopes begin with, such as jobs/');
    ELSIF (after BETWEEN '1 second' AND '36525 days') IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'after',
            format('scopes cannot be forgotten after %s', epoch_guard.shown(after::text)),
            'give a duration from 1 second to 100 years');
    END IF;
    PERFORM epoch_guard.await_older_transactions()
    WHERE NOT EXISTS (SELECT FROM epoch_guard.forget_rule) AND NOT EXISTS (SELECT FROM epoch_guard.floor);
    PERFORM epoch_guard.reschedule_sweep();
    INSERT INTO epoch_guard.forget_rule VALUES (prefix, justify_hours(after))
    ON CONFLICT ON CONSTRAINT forget_rule_pkey DO UPDATE SET after = excluded.after;
    PERFORM epoch_guard.require_rules_outlast_intents();
    PERFORM epoch_guard.publish_floor_bounds();
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.forget_intents(scope text, newest bigint, config epoch_guard.config)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
BEGIN
    IF newest > config.intents_per_scope THEN
        DELETE FROM epoch_guard.intent WHERE ctid = ANY (ARRAY(
            SELECT i.ctid FROM epoch_guard.intent i
            WHERE i.scope = scope AND i.number <= newest - config.intents_per_scope
            ORDER BY i.number LIMIT 128 FOR UPDATE SKIP LOCKED));
    END IF;
EXCEPTION WHEN serialization_failure THEN
    -- A sweep has deleted some of them since the snapshot.
    RETURN;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.has_tid_range_scan()
 RETURNS boolean
 LANGUAGE sql
 IMMUTABLE
AS $function$
    SELECT current_setting('server_version_num')::integer >= 140000
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.is_in_batch(place tid, page bigint)
 RETURNS boolean
 LANGUAGE sql
 IMMUTABLE
AS $function$
    SELECT CASE WHEN epoch_guard.has_tid_range_scan()
        THEN place > epoch_guard.page_start(page)
            AND place < epoch_guard.page_start(page + epoch_guard.batch_pages())
        ELSE place = ANY (epoch_guard.batch_places(page)) END
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.is_live(recorded_at timestamp with time zone)
 RETURNS boolean
 LANGUAGE plpgsql
AS $function$
BEGIN
    RETURN recorded_at > (SELECT epoch_guard.ago(intent_age) FROM epoch_guard.config WHERE single);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.is_sweep_due()
 RETURNS boolean
 LANGUAGE sql
AS $function$
    SELECT (pg_sequence_last_value('epoch_guard.next_sweep_ms') - epoch_guard.now_ms()
        <@ '[1, 60001]'::int8range) IS NOT TRUE
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.live_intent(scope text, intent text)
 RETURNS epoch_guard.intent
 LANGUAGE plpgsql
 STRICT
 SET enable_sort TO 'off'
AS $function$
#variable_conflict use_variable
DECLARE
    live epoch_guard.intent;
BEGIN
    SELECT * INTO live FROM epoch_guard.intent i
    WHERE i.scope = scope AND i.intent BETWEEN intent AND intent AND epoch_guard.is_live(i.recorded_at)
    ORDER BY i.intent;
    RETURN live;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.lock_fence(certificate text, scope text, operation text, config epoch_guard.config, intent text, payload_sha256 bytea, OUT fence epoch_guard.fence, OUT raised boolean)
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
    fence := ROW(scope, NULL, epoch_guard.now_ms(), 0, 0, generation, claims.valid_until, ARRAY[hash],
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

CREATE OR REPLACE FUNCTION epoch_guard.now_ms()
 RETURNS bigint
 LANGUAGE sql
AS $function$
    SELECT (pg_catalog.date_part('epoch', pg_catalog.clock_timestamp()) OPERATOR(pg_catalog.*) 1000)::bigint
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.occurrence(fence epoch_guard.fence, call jsonb, OUT number bigint, OUT intent text)
 RETURNS record
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
DECLARE
    stem CONSTANT text := call ->> 'stem';
    writer CONSTANT bigint := epoch_guard.last_writer(fence);
    known epoch_guard.guess;
    -- How many occurrences that are done it passes over. NULL for all.
    skips integer := 0;
BEGIN
    SELECT * INTO known FROM epoch_guard.guess g WHERE g.scope = fence.scope AND g.stem = stem;
    number := coalesce(known.latest, 1);
    IF known.epoch = fence.epoch AND (known.caller_key = call ->> 'caller_key' OR EXISTS (
        SELECT FROM epoch_guard.call_order o WHERE o.scope = fence.scope AND o.last_stem = stem)) THEN
        skips := 0;
    ELSIF known.epoch = fence.epoch AND fence.revision <= known.revision + 1
        AND (epoch_guard.live_intent(fence.scope, epoch_guard.occurrence_id(call, number))).revision
            = fence.revision
        AND NOT EXISTS (SELECT FROM epoch_guard.call c WHERE c.scope = fence.scope AND c.resolved IS NULL) THEN
        -- None of the calls that came between is done or open.
        skips := 0;
    ELSIF writer = fence.epoch OR coalesce(known.epoch, 0) < writer THEN
        skips := NULL;
    ELSIF known.epoch = fence.epoch THEN
        skips := 1;
    ELSE
        number := coalesce(known.first, 1);
    END IF;
    LOOP
        intent := epoch_guard.occurrence_id(call, number);
        EXIT WHEN skips = 0 OR (epoch_guard.live_intent(fence.scope, intent)).intent IS NULL;
        number := number + 1;
        skips := skips - 1;
    END LOOP;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.occurrence_id(call jsonb, number bigint)
 RETURNS text
 LANGUAGE sql
 IMMUTABLE
AS $function$
    SELECT CASE number WHEN 1 THEN call ->> 'intent' ELSE (call ->> 'stem') || '#' || number::text END
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.override_scope(scope text)
 RETURNS void
 LANGUAGE plpgsql
 SET lock_timeout TO '200'
AS $function$
#variable_conflict use_variable
BEGIN
    -- As in note_protect().
    PERFORM epoch_guard.expect_cutoff() WHERE NOT EXISTS (SELECT FROM epoch_guard.fence);
    IF epoch_guard.is_sweep_due() THEN
        PERFORM epoch_guard.request_sweep();
    END IF;
    LOOP
        BEGIN
            INSERT INTO epoch_guard.fence AS f (scope, admitted_by, admitted_in, revision, verified_under,
                verified_until, verified, incarnation, epoch, raised_at, origin)
            VALUES (scope, pg_current_xact_id(), epoch_guard.now_ms(), 1, 0, clock_timestamp(), '{}',
                '00000000-0000-7000-8000-000000000000', 1, clock_timestamp(), 'override')
            ON CONFLICT ON CONSTRAINT fence_pkey DO UPDATE
            SET revision = f.revision + 1, admitted_by = excluded.admitted_by, admitted_in = excluded.admitted_in;
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            IF EXISTS (
                SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))
            ) THEN
                RAISE deadlock_detected USING
                    MESSAGE = format('a holder is writing in the scope %s, so the override gives way',
                        epoch_guard.shown(scope)),
                    HINT = 'Run the transaction again, or call override(REASON, pause_writers => true).';
            END IF;
        END;
    END LOOP;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.page_start(page bigint)
 RETURNS tid
 LANGUAGE plpgsql
 IMMUTABLE
AS $function$
BEGIN
    RETURN format('(%s,0)', page)::tid;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.problems(OUT blocks boolean, OUT problem text, OUT next_step text)
 RETURNS SETOF record
 LANGUAGE sql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
    WITH unfenced AS (
        SELECT DISTINCT
            format('a trigger of the guard on %s is missing or not always enabled', member) AS problem
        FROM pg_trigger, epoch_guard.table_tree(tgrelid) member
        WHERE tgfoid = 'epoch_guard.refuse_change'::regproc AND NOT epoch_guard.is_enforced(member)
    ), filled AS (
        SELECT target FROM epoch_guard.unseen_triggers u WHERE epoch_guard.has_earlier_rows(u)
        UNION
        SELECT target FROM epoch_guard.insert_triggers JOIN epoch_guard.seen_trigger s USING (target),
            epoch_guard.last_reseed r
        -- Certificates live for 12 hours.
        WHERE s.cutoff > greatest(r.cutoff, epoch_guard.to_ms(now() - interval '12 hours'))
    )
    SELECT p.blocks OR u.problem IS NOT NULL,
        coalesce(u.problem || ', so the table takes writes without a certificate', p.problem), p.next_step
    FROM epoch_guard.problems_13() p LEFT JOIN unfenced u USING (problem)
    UNION ALL
    SELECT false, format('rows of %s were written without the guard and may lack fences, so grants from '
            || 'before must prove that they are still held',
            string_agg(DISTINCT coalesce(pg_partition_root(target), target::regclass)::text, ', ')),
        'the libraries do that by themselves; for plain SQL writers, run `epochctl guard reseed`'
    FROM filled HAVING count(*) > 0
    UNION ALL
    SELECT false, * FROM epoch_guard.retention_problems()
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.publish_floor_bounds()
 RETURNS void
 LANGUAGE plpgsql
AS $function$
BEGIN
    PERFORM setval('epoch_guard.floor_epoch_bound',
        greatest(max(epoch), pg_sequence_last_value('epoch_guard.floor_epoch_bound'), 0))
    FROM epoch_guard.floor;
    PERFORM setval('epoch_guard.floor_incarnation_bound', uuid_hash_extended(greatest(
        (SELECT (bundle ->> 'incarnation')::uuid FROM epoch_guard.config WHERE single),
        (SELECT incarnation FROM epoch_guard.floor ORDER BY 1 DESC LIMIT 1)), 0));
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.publish_generation()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
BEGIN
    -- Default privileges can let a role put this trigger on a table of its own, with types of its own.
    IF TG_RELID = 'epoch_guard.config'::regclass THEN
        PERFORM setval('epoch_guard.generation', NEW.generation);
    END IF;
    RETURN NULL;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.record_order(fence epoch_guard.fence, call jsonb, number bigint, is_sent boolean)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
DECLARE
    stem CONSTANT text := call ->> 'stem';
    known epoch_guard.call_order;
BEGIN
    SELECT * INTO known FROM epoch_guard.call_order o WHERE o.scope = fence.scope;
    IF is_sent AND known.sender IS DISTINCT FROM fence.epoch THEN
        INSERT INTO epoch_guard.call_order
        VALUES (fence.scope, stem, fence.epoch, fence.revision, epoch_guard.last_writer(fence))
        ON CONFLICT ON CONSTRAINT call_order_pkey DO UPDATE SET last_stem = stem, sender = fence.epoch,
            sender_revision = fence.revision, earlier_writer = excluded.earlier_writer;
    ELSIF known.last_stem IS DISTINCT FROM stem THEN
        INSERT INTO epoch_guard.call_order VALUES (fence.scope, stem)
        ON CONFLICT ON CONSTRAINT call_order_pkey DO UPDATE SET last_stem = stem;
    END IF;
    IF number IS NULL THEN
        RETURN;
    END IF;
    INSERT INTO epoch_guard.guess AS g
    VALUES (fence.scope, stem, fence.epoch, number, number, call ->> 'caller_key', fence.revision,
        epoch_guard.occurrence_id(call, number))
    ON CONFLICT ON CONSTRAINT guess_pkey DO UPDATE
    SET first = CASE g.epoch WHEN fence.epoch THEN g.first ELSE number END,
        epoch = fence.epoch, latest = number, caller_key = excluded.caller_key, revision = fence.revision,
        intent = excluded.intent, used_at = excluded.used_at;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.record_use(scope text)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
BEGIN
    UPDATE epoch_guard.fence f SET admitted_in = epoch_guard.now_ms(), admitted_by = NULL WHERE f.scope = scope;
END $function$;

CREATE OR REPLACE PROCEDURE epoch_guard.refill()
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $procedure$
BEGIN
    CALL epoch_guard.refill_15();
    INSERT INTO epoch_guard.migration VALUES (16, false) ON CONFLICT DO NOTHING;
    INSERT INTO epoch_guard.migration VALUES (17, false) ON CONFLICT DO NOTHING;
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
        PERFORM epoch_guard.multiples_of(epoch_guard.negated_base());
        CALL epoch_guard.begin_anew();
    END IF;
END $procedure$;

CREATE OR REPLACE FUNCTION epoch_guard.refuse_change()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF TG_OP OPERATOR(pg_catalog.=) 'TRUNCATE' OR (pg_catalog.pg_get_object_address('trigger',
        ARRAY[TG_TABLE_SCHEMA, TG_TABLE_NAME, 'epoch_protect_update']::pg_catalog.text[], '{}')).objid IS NULL
    THEN
        PERFORM epoch_guard.check_statement(TG_OP, TG_RELID, TG_ARGV[0]);
    END IF;
    RETURN NEW;
EXCEPTION WHEN undefined_object OR insufficient_privilege THEN
    PERFORM epoch_guard.check_statement(TG_OP, TG_RELID, TG_ARGV[0]);
    RETURN NEW;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.replace_if_expired(fresh epoch_guard.intent)
 RETURNS epoch_guard.intent
 LANGUAGE plpgsql
AS $function$
DECLARE
    live CONSTANT epoch_guard.intent := epoch_guard.live_intent(fresh.scope, fresh.intent);
BEGIN
    IF live.intent IS NOT NULL THEN
        RETURN live;
    END IF;
    FOR try IN 1..2 LOOP
        BEGIN
            INSERT INTO epoch_guard.intent SELECT (fresh).* ON CONFLICT ON CONSTRAINT intent_pkey DO UPDATE
            SET number = fresh.number, revision = fresh.revision, admitted_by = fresh.admitted_by,
                recorded_at = fresh.recorded_at, payload_sha256 = fresh.payload_sha256, outcome = fresh.outcome;
            EXIT;
        EXCEPTION WHEN serialization_failure THEN
            -- If a sweep has just deleted the row, the second try inserts.
            IF try = 2 THEN
                RAISE;
            END IF;
        END;
    END LOOP;
    RETURN NULL;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.request_sweep()
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    -- One for each guard of the database.
    counter CONSTANT text := 'epochd.sweep_requests_' || 'epoch_guard.fence'::regclass::oid;
    earlier CONSTANT integer := coalesce(nullif(current_setting(counter, true), ''), '0');
BEGIN
    PERFORM set_config(counter, (earlier + 1)::text, true);
    IF earlier % 16 = 0 THEN
        PERFORM epoch_guard.defer_sweep(false);
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.require_above_floors(claims epoch_guard.claims, facts jsonb)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    -- NULL until this database has had a rule. Logical replication brings floors, but no bounds.
    incarnation_bound CONSTANT bigint := pg_sequence_last_value('epoch_guard.floor_incarnation_bound');
    highest epoch_guard.floor;
BEGIN
    IF incarnation_bound = uuid_hash_extended(claims.incarnation, 0)
        AND claims.epoch > pg_sequence_last_value('epoch_guard.floor_epoch_bound') THEN
        RETURN;
    END IF;
    SELECT * INTO highest FROM epoch_guard.floor f WHERE starts_with(claims.scope, f.prefix)
    ORDER BY f.incarnation DESC, f.epoch DESC LIMIT 1;
    IF (claims.incarnation, claims.epoch) <= (highest.incarnation, highest.epoch) THEN
        PERFORM epoch_guard.refuse_if_void(claims.incarnation, highest.incarnation, facts);
        PERFORM epoch_guard.refuse('EPOCH_SUPERSEDED', 'floor',
            format('epoch %s is too old: the guard has forgotten scopes under %s up to epoch %s',
                claims.epoch, epoch_guard.shown(highest.prefix), highest.epoch),
            'do not retry with this grant; if the work is still to be done, release it and acquire again',
            facts || jsonb_build_object('fence_epoch', highest.epoch));
    ELSIF incarnation_bound IS NOT NULL
        AND current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        PERFORM epoch_guard.require_current_floors(claims);
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.require_admission(prefix text, rest text, new_rest text, target regclass)
 RETURNS boolean
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET enable_seqscan TO 'off'
AS $function$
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
    RETURN false;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.require_current_floors(claims epoch_guard.claims)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
BEGIN
    INSERT INTO epoch_guard.floor
    SELECT left(claims.scope, characters), claims.incarnation, 0
    FROM generate_series(1, length(claims.scope)) characters ON CONFLICT DO NOTHING;
    RAISE no_data_found;
EXCEPTION WHEN no_data_found THEN
    RETURN;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.require_rules_outlast_intents()
 RETURNS void
 LANGUAGE plpgsql
AS $function$
BEGIN
    PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'intent_age',
        format('the scopes under %s would be forgotten after %s, but intents would live for %s',
            epoch_guard.shown(r.prefix), r.after, c.intent_age),
        'forget them later, or shorten the lifetime: `epochctl guard install --set intent_age=DURATION`')
    FROM epoch_guard.forget_rule r, epoch_guard.config c
    WHERE epoch_guard.duration_ms(r.after) < epoch_guard.duration_ms(c.intent_age);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.reschedule_sweep()
 RETURNS void
 LANGUAGE plpgsql
AS $function$
BEGIN
    PERFORM pg_advisory_xact_lock(epoch_guard.mark('sweep'));
    PERFORM epoch_guard.claim_pass('intent');
    PERFORM setval('epoch_guard.next_sweep_ms', 0);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.retention_problems(OUT problem text, OUT next_step text)
 RETURNS SETOF record
 LANGUAGE sql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
    SELECT format('a scope keeps only %s intents, so a retry within intent_age can take effect twice',
            intents_per_scope),
        'run `epochctl guard install --set intents_per_scope=unlimited`'
    FROM epoch_guard.config WHERE intents_per_scope <> epoch_guard.unlimited()
    UNION ALL
    SELECT format('intents are replayed for only %s, so a later retry takes effect twice', intent_age),
        'give a lifetime with its unit, as in `epochctl guard install --set intent_age=7d`'
    FROM epoch_guard.config WHERE intent_age < '2 minutes'
    UNION ALL
    SELECT format('writes do not keep up with deleting expired rows from: %s', string_agg(target, ', ')),
        'as the guard''s owner, repeat SELECT epoch_guard.sweep() until it is false'
    FROM epoch_guard.swept_tables t LEFT JOIN epoch_guard.sweep_pass p USING (target), epoch_guard.migration m
    -- A table without a pass has only just got its rule, unless it is `intent`. 86400000 ms is a day.
    WHERE m.version = 17 AND (p.began_ms IS NOT NULL OR target = 'intent')
        AND greatest(p.began_ms, epoch_guard.to_ms(m.applied_at))
            < epoch_guard.agreed_now_ms() - greatest(t.age_ms, 86400000)
    HAVING count(*) > 0
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.rule_for(scope text)
 RETURNS TABLE(prefix text, after_ms bigint)
 LANGUAGE sql
 STABLE
AS $function$
    SELECT r.prefix, epoch_guard.duration_ms(r.after) FROM epoch_guard.forget_rule r
    WHERE starts_with(scope, r.prefix) ORDER BY r.prefix DESC LIMIT 1
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.status()
 RETURNS jsonb
 LANGUAGE sql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
    SELECT jsonb_build_object(
        'version', (SELECT max(version) FROM epoch_guard.migration),
        'pin', 'epochd-root:' || cluster || ':' || epoch_guard.to_base64url(root),
        'incarnation', bundle -> 'incarnation',
        'bundle', bundle -> 'sequence',
        'bundle_expires_at', epoch_guard.as_time(bundle -> 'exp'),
        'fences', (SELECT count(*) FROM epoch_guard.fence),
        'refusals', (SELECT count(*) FROM epoch_guard.refusal),
        'settings', (SELECT jsonb_object_agg(name, value) FROM epoch_guard.settings),
        'writers', ARRAY(SELECT role::text FROM epoch_guard.writers ORDER BY 1),
        'maintainers', ARRAY(SELECT role FROM epoch_guard.maintainer ORDER BY 1),
        'overrides', (SELECT count(*) FROM epoch_guard.overridden),
        'tables', (SELECT coalesce(jsonb_object_agg(name::text, template), '{}')
            FROM epoch_guard.protected_tables),
        'forgetting', ARRAY(
            SELECT jsonb_build_object('prefix', prefix, 'after_ms', epoch_guard.duration_ms(r.after),
                'floor', to_jsonb(f) - 'prefix')
            FROM epoch_guard.forget_rule r FULL JOIN epoch_guard.floor f USING (prefix) ORDER BY prefix),
        'problems', ARRAY(SELECT p FROM epoch_guard.problems() p ORDER BY blocks DESC, problem)
    ) FROM epoch_guard.config
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.stop_forgetting(prefix text)
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
#variable_conflict use_variable
DECLARE
    covering text;
BEGIN
    PERFORM epoch_guard.reschedule_sweep();
    DELETE FROM epoch_guard.forget_rule r WHERE r.prefix = prefix;
    IF NOT FOUND THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'prefix',
            format('there is no rule for the prefix %s', epoch_guard.shown(prefix)),
            'give it exactly as `epochctl guard status` lists it');
    END IF;
    covering := (SELECT r.prefix FROM epoch_guard.rule_for(prefix) r);
    IF covering IS NOT NULL THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'prefix',
            format('the rule for %s would go on to forget the scopes under %s',
                epoch_guard.shown(covering), epoch_guard.shown(prefix)),
            'turn that rule off first, or give this one another age');
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.sweep()
 RETURNS boolean
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
 SET lock_timeout TO '50'
AS $function$
DECLARE
    next_ms bigint := epoch_guard.now_ms() + 60000;
    swept epoch_guard.swept_tables;
BEGIN
    IF NOT pg_try_advisory_xact_lock(epoch_guard.mark('sweep')) THEN
        RETURN true;
    END IF;
    LOCK epoch_guard.intent, epoch_guard.guess, epoch_guard.call, epoch_guard.fence,
        epoch_guard.call_order, epoch_guard.proof IN ROW EXCLUSIVE MODE NOWAIT;
    FOR swept IN SELECT * FROM epoch_guard.swept_tables ORDER BY position LOOP
        next_ms := least(next_ms, epoch_guard.continue_pass(swept));
    END LOOP;
    RETURN setval('epoch_guard.next_sweep_ms', next_ms) = 0;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.sweep_at_commit()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
AS $function$
BEGIN
    -- As in publish_generation().
    IF TG_RELID <> 'epoch_guard.sweep_request'::regclass THEN
        RETURN NULL;
    ELSIF NOT NEW.is_last THEN
        PERFORM epoch_guard.defer_sweep(true);
    ELSIF epoch_guard.is_sweep_due()
        AND coalesce(current_query(), '') !~* 'prepare\s+transaction|set\s+constraints' THEN
        PERFORM epoch_guard.sweep();
    END IF;
    RETURN NULL;
EXCEPTION
    WHEN serialization_failure OR deadlock_detected OR lock_not_available OR read_only_sql_transaction THEN
        -- A later write repeats the batch.
        RETURN NULL;
    WHEN OTHERS THEN
        RAISE WARNING 'epochd guard: cannot delete expired rows: %', SQLERRM
            USING HINT = 'The write is not affected. Have the guard''s owner call sweep() for details.';
        RETURN NULL;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.sweep_calls(page bigint)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    now_ms CONSTANT bigint := epoch_guard.agreed_now_ms();
BEGIN
    DELETE FROM epoch_guard.call WHERE ctid = ANY (ARRAY(
        SELECT c.ctid FROM epoch_guard.call c
        WHERE epoch_guard.is_in_batch(c.ctid, page)
            AND epoch_guard.to_ms(c.resolved_at) <= now_ms - (SELECT after_ms FROM epoch_guard.rule_for(c.scope))
        FOR UPDATE SKIP LOCKED));
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.sweep_fences(page bigint, config epoch_guard.config)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    now_ms CONSTANT bigint := epoch_guard.agreed_now_ms();
    -- Earlier steps stored no last use: the column is NULL, or has a hash.
    upgraded_ms CONSTANT bigint :=
        (SELECT epoch_guard.to_ms(applied_at) FROM epoch_guard.migration WHERE version = 17);
    unused text[];
    forgotten text[];
BEGIN
    unused := ARRAY(
        SELECT f.scope FROM epoch_guard.fence f
        WHERE epoch_guard.is_in_batch(f.ctid, page) AND greatest(f.epoch >> 10,
                CASE WHEN f.admitted_in >> 44 = 0 THEN f.admitted_in ELSE upgraded_ms END)
            <= now_ms - (SELECT after_ms FROM epoch_guard.rule_for(f.scope))
        FOR UPDATE SKIP LOCKED);
    -- Unlike NOT EXISTS, these subqueries cannot be planned as joins that read a whole table.
    forgotten := ARRAY(
        SELECT u.scope FROM unnest(unused) u (scope)
        WHERE (SELECT true FROM epoch_guard.intent i WHERE i.scope = u.scope LIMIT 1) IS NULL
            AND (SELECT true FROM epoch_guard.call c WHERE c.scope = u.scope AND c.resolved IS NULL LIMIT 1) IS NULL);
    IF forgotten <> '{}' THEN
        PERFORM epoch_guard.delete_scopes(forgotten, (config.bundle ->> 'incarnation')::uuid);
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.sweep_guesses(page bigint, config epoch_guard.config)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    expired CONSTANT timestamptz := epoch_guard.ago(config.intent_age);
BEGIN
    DELETE FROM epoch_guard.guess WHERE ctid = ANY (ARRAY(
        SELECT g.ctid FROM epoch_guard.guess g
        WHERE epoch_guard.is_in_batch(g.ctid, page) AND g.used_at <= expired
            AND (epoch_guard.live_intent(g.scope, g.intent)).intent IS NULL
            AND (SELECT true FROM epoch_guard.call c WHERE c.scope = g.scope AND c.resolved IS NULL
                AND (c.intent = g.intent OR g.intent IS NULL) LIMIT 1) IS NULL
        FOR UPDATE SKIP LOCKED));
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.sweep_intents(page bigint, config epoch_guard.config)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    expired CONSTANT timestamptz := epoch_guard.ago(config.intent_age);
BEGIN
    DELETE FROM epoch_guard.intent WHERE ctid = ANY (ARRAY(
        SELECT i.ctid FROM epoch_guard.intent i
        WHERE epoch_guard.is_in_batch(i.ctid, page) AND i.recorded_at <= expired
        FOR UPDATE SKIP LOCKED));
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
        certificate, scope, 'write', epoch_guard.pinned_config(), intent, recorded);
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

CREATE OR REPLACE FUNCTION epoch_guard.unlimited()
 RETURNS bigint
 LANGUAGE sql
 IMMUTABLE
AS $function$
    SELECT 9223372036854775807
$function$;

SET LOCAL check_function_bodies = DEFAULT;
-- End of the generated part.

CREATE CONSTRAINT TRIGGER sweep_at_commit AFTER INSERT ON epoch_guard.sweep_request
    INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION epoch_guard.sweep_at_commit();

CREATE OR REPLACE VIEW epoch_guard.settings AS
    SELECT s.* FROM epoch_guard.config, epoch_guard.patience, LATERAL (VALUES
        ('audience', audience, 'a name of up to 256 bytes, or nothing'),
        ('signatures', signatures::text, 'a number from 1 to 9'),
        ('skew', skew::text, 'a duration of up to a day'),
        ('max_future', max_future::text, 'a duration of up to 366 days'),
        ('intent_age', intent_age::text, 'a duration of up to 100 years'),
        ('intents_per_scope', coalesce(nullif(intents_per_scope, epoch_guard.unlimited())::text, 'unlimited'),
            'a number from 1, or unlimited'),
        ('outcome_bytes', outcome_bytes::text, 'a size, such as 65536 or 64kB'),
        ('refusals', refusals::text, 'a number from 0'),
        ('trust_failover', trust_failover::text, 'true or false'),
        ('patience', patience.patience::text, 'a duration from 10 ms to a day')
    ) s (name, value, allowed);

-- The earlier default dropped intents within their lifetime. Any other limit was the owner's choice.
UPDATE epoch_guard.config SET intents_per_scope = epoch_guard.unlimited() WHERE intents_per_scope = 10000;

CALL epoch_guard.set_privileges();
COMMIT;
