-- Step 20: durable fences, bounded waits and cheap overrides during maintenance, and one path for a write.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (20, false);

CREATE TABLE epoch_guard.birth (single boolean NOT NULL DEFAULT true, first_xmin xid, inherited xid);
CREATE INDEX ON epoch_guard.birth (single);
ALTER TABLE epoch_guard.birth REPLICA IDENTITY FULL;
-- Keep the value of copy_id(), so that the upgrade needs no cutoff.
DO $$ BEGIN
    INSERT INTO epoch_guard.birth (inherited) SELECT xmin FROM epoch_guard.migration WHERE version = 1;
    UPDATE epoch_guard.birth SET first_xmin = xmin WHERE single;
END $$;
CREATE TABLE epoch_guard.protected_name (name text COLLATE "C" NOT NULL, target oid);
ALTER TABLE epoch_guard.protected_name REPLICA IDENTITY FULL;
CREATE UNLOGGED TABLE epoch_guard.commit_request (is_last boolean NOT NULL);
CREATE UNLOGGED TABLE epoch_guard.open_batch ();
CREATE VIEW epoch_guard.admitted AS
    SELECT scope, ctid AS place FROM epoch_guard.fence WHERE admitted_by = pg_current_xact_id() AND age(xmin) <= 0;
CREATE VIEW epoch_guard.cache_key AS
    SELECT hashtextextended(concat_ws(' ', encode(timestamptz_send(pg_postmaster_start_time()), 'hex'),
        (pg_get_object_address('database', ARRAY[current_database()::text], '{}')).objid,
        (SELECT xmin FROM epoch_guard.birth WHERE single LIMIT 1)), 0) AS key;

-- No writer calls these.
DROP FUNCTION epoch_guard.problems_12, epoch_guard.problems_13, epoch_guard.set_pin;
DROP PROCEDURE epoch_guard.refill_12, epoch_guard.refill_13, epoch_guard.refill_14, epoch_guard.refill_15,
    epoch_guard.begin_anew, epoch_guard.allow_added;

-- A call that has begun before this step may still reach these.
DO $$
DECLARE
    object text;
BEGIN
    FOR object IN
        SELECT 'FUNCTION ' || oid::regprocedure FROM pg_proc WHERE pronamespace = 'epoch_guard'::regnamespace AND (
            proname IN ('comb', 'comb_sum', 'database_cutoff', 'decide', 'is_below_floor', 'is_seeded', 'multiples_of',
                'replace_if_expired', 'standing_at', 'sweep_calls', 'sweep_failures', 'sweep_guesses', 'sweep_headers',
                'sweep_intents', 'verified_now', 'request_sweep', 'defer_sweep', 'sweep_at_commit',
                'announce_epoch')
            OR (proname, pronargs) IN (('lock_fence', 6), ('verify', 2)))
        UNION ALL VALUES ('TABLE epoch_guard.multiples'), ('TABLE epoch_guard.sweep_request')
    LOOP
        EXECUTE format('COMMENT ON %s IS %L', object, 'Retired: only a call from before an upgrade uses this.');
    END LOOP;
END $$;
ALTER FUNCTION epoch_guard.is_seeded VOLATILE;
CREATE OR REPLACE FUNCTION epoch_guard.sweep_at_commit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;

-- Generated from ../postgres-source, which has the comments. Edit only above or below.
SET LOCAL check_function_bodies = off;

CREATE OR REPLACE FUNCTION epoch_guard.addends(key bytea, scalar numeric)
 RETURNS epoch_guard.addend[]
 LANGUAGE plpgsql
 STABLE
AS $function$
DECLARE
    numbers integer[];
    w bigint[];
BEGIN
    FOR j IN 0..7 LOOP
        w[j] := (scalar % 4294967296)::bigint << j;
        scalar := div(scalar, 4294967296);
    END LOOP;
    FOR c IN 0..31 LOOP
        numbers[4 * (7 - c % 8) + c / 8] := c / 8 * 256 + ((w[0] >> c & 1) | (w[1] >> c & 2) | (w[2] >> c & 4)
            | (w[3] >> c & 8) | (w[4] >> c & 16) | (w[5] >> c & 32) | (w[6] >> c & 64) | (w[7] >> c & 128));
    END LOOP;
    RETURN array_remove(ARRAY(
        SELECT (SELECT e.addend FROM epoch_guard.comb_entry e
            WHERE e.public_key = key AND e.number = wanted.number)
        FROM unnest(numbers) WITH ORDINALITY wanted (number, place) ORDER BY wanted.place), NULL);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.admit_at_once(certificate text, scope text, intent text DEFAULT NULL::text, expected_revision bigint DEFAULT NULL::bigint, payload_sha256 bytea DEFAULT NULL::bytea)
 RETURNS TABLE(replayed boolean, revision bigint, outcome bytea)
 LANGUAGE plpgsql
 SECURITY DEFINER ROWS 1
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET lock_timeout TO '20ms'
AS $function$
BEGIN
    RETURN QUERY SELECT * FROM epoch_guard.admit_write(
        certificate, scope, intent, NULL, expected_revision, payload_sha256, at_once => true) w
    WHERE w.revision IS NOT NULL;
EXCEPTION WHEN OTHERS THEN
    RETURN;
END $function$;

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
    IF NOT epoch_guard.may_have_fence(scope) THEN
        RETURN NULL;
    END IF;
    UPDATE epoch_guard.fence f
    SET revision = f.revision OPERATOR(pg_catalog.+) 1, admitted_by = pg_catalog.pg_current_xact_id(),
        admitted_in = epoch_guard.now_ms()
    WHERE f.scope OPERATOR(pg_catalog.=) scope AND hash OPERATOR(pg_catalog.=) ANY (f.verified)
        AND f.holder IS NOT NULL
        AND f.revision OPERATOR(pg_catalog.=) coalesce(expected_revision, f.revision)
        AND f.verified_under OPERATOR(pg_catalog.=) ((TABLE epoch_guard.cache_key)
            OPERATOR(pg_catalog.#) pg_catalog.pg_sequence_last_value('epoch_guard.generation'))
    RETURNING f.revision, f.verified_until INTO revision, until;
    IF until OPERATOR(pg_catalog.<=) pg_catalog.clock_timestamp() THEN
        PERFORM epoch_guard.verify_again(certificate, scope);
    END IF;
    RETURN revision;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.admit_write(certificate text, scope text, intent text, payload text, expected_revision bigint, payload_sha256 bytea, at_once boolean, OUT replayed boolean, OUT revision bigint, OUT outcome bytea)
 RETURNS record
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
DECLARE
    config CONSTANT epoch_guard.config := epoch_guard.pinned_config();
    passed record;
    fence epoch_guard.fence;
    recorded epoch_guard.intent;
    facts jsonb;
BEGIN
    IF length(payload_sha256) <> 32 OR payload IS NOT NULL AND payload_sha256 IS NOT NULL THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'payload',
            'payload_sha256 does not have 32 bytes, or comes with a payload',
            'give the payload or its SHA-256');
    ELSIF intent IS NOT NULL AND NOT epoch_guard.is_name(intent, 256) THEN
        PERFORM epoch_guard.require_name('intent', intent, 256);
    END IF;
    payload_sha256 := coalesce(payload_sha256, sha256(convert_to(coalesce(payload, ''), 'UTF8')));
    passed := epoch_guard.pass_fence(
        certificate, scope, 'write', config, intent, payload_sha256, at_once, counts_write => true);
    IF passed.raised IS NULL THEN
        RETURN;
    END IF;
    fence := passed.fence;
    revision := fence.revision + 1;
    IF intent IS NOT NULL THEN
        recorded := epoch_guard.record_intent(ROW(scope, intent, fence.intents + 1, revision,
            pg_current_xact_id(), clock_timestamp(), payload_sha256, NULL));
    END IF;

    replayed := (fence.holder IS NOT NULL AND recorded.payload_sha256 = payload_sha256) IS TRUE;
    IF replayed THEN
        revision := recorded.revision;
        outcome := recorded.outcome;
        PERFORM epoch_guard.store_fence(fence) WHERE passed.is_known IS NOT TRUE;
        RETURN;
    ELSIF fence.holder IS NULL OR recorded.intent IS NOT NULL
        OR expected_revision <> fence.revision THEN
        facts := jsonb_build_object('operation', 'write', 'scope', scope, 'intent', intent,
            'holder', fence.holder, 'incarnation', fence.incarnation, 'epoch', fence.epoch,
            'raises_fence', passed.raised);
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
    ELSIF passed.inserted THEN
        RETURN;
    END IF;

    fence.revision := revision;
    fence.intents := fence.intents + (intent IS NOT NULL)::integer;
    fence.admitted_by := pg_current_xact_id();
    PERFORM epoch_guard.store_fence(fence);
    IF intent IS NOT NULL AND fence.intents % 64 = 0 THEN
        PERFORM epoch_guard.forget_intents(scope, fence.intents, config);
    END IF;
    IF passed.is_known AND epoch_guard.is_sweep_due() THEN
        PERFORM epoch_guard.request_commit_work();
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.advance_at_once(certificate text, scope text)
 RETURNS TABLE(raised boolean, incarnation uuid, epoch bigint)
 LANGUAGE plpgsql
 SECURITY DEFINER ROWS 1
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET lock_timeout TO '20ms'
AS $function$
BEGIN
    RETURN QUERY SELECT l.raised, (l.fence).incarnation, (l.fence).epoch FROM epoch_guard.lock_fence(
        certificate, scope, 'barrier', epoch_guard.pinned_config(), NULL, NULL, at_once => true) l
    WHERE l.raised IS NOT NULL;
EXCEPTION WHEN OTHERS THEN
    RETURN;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.allow(writer regrole)
 RETURNS void
 LANGUAGE sql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
    SELECT epoch_guard.grant_missing(writer::text, 'writers')
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.allow_gateway(gateway regrole)
 RETURNS void
 LANGUAGE sql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
    SELECT epoch_guard.grant_missing(gateway::text, 'writers', 'gateways')
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.at_commit()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
AS $function$
DECLARE
    may_go_on CONSTANT boolean := coalesce(current_query(), '') ~* 'prepare\s+transaction|set\s+constraints';
BEGIN
    IF TG_RELID <> 'epoch_guard.commit_request'::regclass THEN
        RETURN NULL;
    ELSIF pg_trigger_depth() > 1 THEN
        PERFORM epoch_guard.queue_at_commit(is_last => false);
        RETURN NULL;
    ELSIF NOT NEW.is_last AND (may_go_on OR current_setting('transaction_read_only') = 'off') THEN
        PERFORM epoch_guard.queue_at_commit(is_last => true);
        RETURN NULL;
    END IF;
    PERFORM epoch_guard.make_durable();
    IF epoch_guard.is_sweep_due() AND NOT may_go_on THEN
        BEGIN
            PERFORM epoch_guard.sweep();
        EXCEPTION
            WHEN serialization_failure OR deadlock_detected OR lock_not_available OR read_only_sql_transaction THEN
                NULL;
            WHEN OTHERS THEN
                RAISE WARNING 'epochd guard: cannot delete expired rows: %', SQLERRM
                    USING HINT = 'The write is not affected. Have the guard''s owner call sweep() for details.';
        END;
    END IF;
    RETURN NULL;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.await_fence(first epoch_guard.fence, may_end boolean, OUT fence epoch_guard.fence, OUT inserted boolean)
 RETURNS record
 LANGUAGE plpgsql
AS $function$
DECLARE
    lock_timeout CONSTANT text := current_setting('lock_timeout');
    patience interval;
    wait interval;
    share float8;
    taken record;
    stalled text[];
BEGIN
    patience := coalesce((SELECT p.patience FROM epoch_guard.patience p WHERE p.single), '3 seconds');
    wait := least(greatest(patience, CASE WHEN current_setting('epochd.stalled', true) <> ''
            THEN current_setting('deadlock_timeout')::interval * 1.5 END),
        nullif(lock_timeout::interval, '0') / 2, nullif(current_setting('statement_timeout')::interval, '0') / 2);
    FOREACH share IN ARRAY ARRAY[0.1, 0.9] LOOP
        BEGIN
            PERFORM set_config('lock_timeout', ceil(extract(epoch FROM wait) * 1000 * share)::text, true);
            taken := epoch_guard.take_fence(first);
            fence := taken.fence;
            inserted := taken.inserted;
            PERFORM set_config('lock_timeout', lock_timeout, true);
            PERFORM set_config('epochd.stalled', '', true);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            inserted := NULL;
            stalled := ARRAY(SELECT it FROM unnest(epoch_guard.superseded(first.scope, first.epoch)) it
                WHERE stalled IS NULL OR it = ANY (stalled));
        END;
    END LOOP;
    IF NOT may_end OR wait < patience
        AND to_timestamp(first.epoch / 1024000.0) + patience > clock_timestamp() THEN
        stalled := '{}';
    END IF;
    PERFORM set_config('epochd.stalled',
        CASE WHEN stalled <> '{}' AND epoch_guard.terminate(stalled) THEN '' ELSE stalled::text END, true);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.batch_setting()
 RETURNS text
 LANGUAGE sql
 STABLE
AS $function$
    SELECT pg_catalog.concat('epochd.override_batch_', 'epoch_guard.fence'::pg_catalog.regclass::pg_catalog.oid)
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.batches()
 RETURNS integer
 LANGUAGE sql
 STABLE
AS $function$
    SELECT pg_catalog.concat(0, pg_catalog.current_setting('epochd.override_batches', true))::integer
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.challenge(certificate text, scope text)
 RETURNS text
 LANGUAGE plpgsql
 STABLE SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
AS $function$
#variable_conflict use_variable
DECLARE
    config epoch_guard.config;
    cutoff bigint;
BEGIN
    IF current_setting('transaction_read_only') = 'on' OR epoch_guard.is_verified(certificate, scope) THEN
        RETURN NULL;
    END IF;
    SELECT * INTO config FROM epoch_guard.config c WHERE c.single;
    cutoff := epoch_guard.cutoff(config);
    RETURN CASE WHEN epoch_guard.standing(epoch_guard.unverified(certificate), config, cutoff) <> 'good'
        THEN epoch_guard.challenge_for(cutoff) END;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.close_batch()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
AS $function$
BEGIN
    PERFORM epoch_guard.record_batch(true);
    IF EXISTS (SELECT FROM epoch_guard.open_batch WHERE ctid = NEW.ctid) THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'override',
            'a RESET has dropped scopes that the override has changed, so the guard cannot record them',
            'run the transaction again without that RESET, or call protect() for the new partition''s parent first');
    END IF;
    RETURN NULL;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.confirm_grant(certificate text, scope text, confirmed text)
 RETURNS jsonb
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
AS $function$
#variable_conflict use_variable
DECLARE
    config CONSTANT epoch_guard.config := epoch_guard.pinned_config();
    cutoff CONSTANT bigint := epoch_guard.cutoff(config);
    payload CONSTANT jsonb := epoch_guard.unverified(certificate);
    issued CONSTANT bigint := epoch_guard.issued_ms(payload);
    epoch CONSTANT bigint := epoch_guard.as_integer(payload #> '{fence,epoch}');
    opened CONSTANT timestamptz := greatest(pg_postmaster_start_time(),
        (SELECT m.applied_at FROM epoch_guard.migration m WHERE m.version = 13));
BEGIN
    PERFORM epoch_guard.enter_ledger();
    IF issued > greatest(cutoff, epoch_guard.to_ms(opened + config.skew))
        OR (payload ? 'sub' AND payload #>> '{fence,scope}' = scope) IS NOT TRUE
        OR EXISTS (SELECT FROM epoch_guard.proof p WHERE p.scope = scope AND p.epoch = epoch
            AND p.cutoff >= cutoff AND p.start_id = epoch_guard.start_id())
        OR EXISTS (SELECT FROM epoch_guard.fence f WHERE f.scope = scope AND (f.incarnation, f.epoch)
            > (epoch_guard.as_uuid(payload #> '{fence,incarnation}'), epoch)) THEN
        RETURN NULL;
    ELSIF confirmed = epoch_guard.challenge_for(cutoff) THEN
        PERFORM epoch_guard.record_proof(scope, epoch, cutoff);
        RETURN NULL;
    END IF;
    RETURN jsonb_build_object('unconfirmed', jsonb_build_object(
        'challenge', epoch_guard.challenge_for(cutoff),
        'is_recent', issued > greatest(cutoff, epoch_guard.to_ms(opened))));
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.continue_pass(swept epoch_guard.swept_tables)
 RETURNS bigint
 LANGUAGE plpgsql
AS $function$
DECLARE
    now_ms CONSTANT bigint := epoch_guard.now_ms();
    period_ms CONSTANT bigint := swept.age_ms / 20;
    pass epoch_guard.sweep_pass := epoch_guard.claim_pass(swept.target);
BEGIN
    IF pass.next_page IS NULL THEN
        IF now_ms - pass.began_ms BETWEEN 0 AND period_ms - 1 THEN
            RETURN pass.began_ms + period_ms;
        END IF;
        pass.began_ms := now_ms;
        pass.next_page := 0;
    END IF;
    PERFORM epoch_guard.sweep_batch(swept.target, pass.next_page, epoch_guard.pinned_config());
    pass.next_page := pass.next_page + epoch_guard.batch_pages();
    IF pass.next_page * current_setting('block_size')::bigint >= pg_relation_size(swept.relation) THEN
        pass.next_page := NULL;
    END IF;
    UPDATE epoch_guard.sweep_pass p SET began_ms = pass.began_ms, next_page = pass.next_page
    WHERE p.target = pass.target;
    RETURN CASE WHEN pass.next_page IS NULL THEN pass.began_ms + period_ms ELSE 0 END;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.copy_id()
 RETURNS bigint
 LANGUAGE plpgsql
 STABLE
AS $function$
DECLARE
    born xid;
BEGIN
    SELECT CASE WHEN xmin = first_xmin THEN inherited ELSE xmin END INTO born FROM epoch_guard.birth WHERE single;
    IF NOT FOUND THEN
        born := (SELECT xmin FROM epoch_guard.migration WHERE version = 1);
    END IF;
    RETURN hashtextextended(concat_ws(' ',
        (pg_get_object_address('database', ARRAY[current_database()::text], '{}')).objid,
        'epoch_guard.fence'::regclass::oid, born), 0);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.count_override(scopes text[])
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    now_ms CONSTANT bigint := epoch_guard.now_ms();
BEGIN
    PERFORM epoch_guard.expect_cutoff() WHERE NOT EXISTS (SELECT FROM epoch_guard.fence);
    INSERT INTO epoch_guard.fence AS f (scope, admitted_by, admitted_in, revision, verified_under,
        verified_until, verified, incarnation, epoch, raised_at, origin)
    SELECT scope, pg_current_xact_id(), now_ms, 1, 0, now(), '{}',
        '00000000-0000-7000-8000-000000000000', 1, clock_timestamp(), 'override'
    FROM (SELECT DISTINCT unnest(scopes) COLLATE "C" ORDER BY 1) batch (scope)
    ON CONFLICT ON CONSTRAINT fence_pkey DO UPDATE
    SET revision = f.revision + 1, admitted_by = excluded.admitted_by, admitted_in = now_ms
    WHERE (f.admitted_by = excluded.admitted_by AND age(f.xmin) <= 0) IS NOT TRUE;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.create_triggers(target regclass, template text)
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    prefix CONSTANT text := coalesce(substring(template FROM '^([^{}]*)[{]'), '');
    old_rest text;
    new_rest text;
    member record;
    event record;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class WHERE oid = target AND relkind IN ('r', 'p')
        AND relnamespace <> 'epoch_guard'::regnamespace) THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'table',
            format('%s is not a table that can be protected', target),
            'name an ordinary or partitioned table; for a view, name the table under it');
    ELSIF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = target AND tgparentid <> 0
        AND tgfoid = 'epoch_guard.refuse_change'::regproc AND epoch_guard.given_template(oid) <> template) THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'template',
            format('the partition %s has the template of its parent', target), 'call protect() for the parent');
    END IF;
    PERFORM epoch_guard.scope_sql(target, template, 'OLD');
    old_rest := epoch_guard.scope_sql(target, substr(template, length(prefix) + 1), 'OLD');
    new_rest := epoch_guard.scope_sql(target, substr(template, length(prefix) + 1), 'NEW');
    IF EXISTS (
        SELECT FROM pg_trigger t JOIN pg_class c ON c.oid = tgrelid
        WHERE tgrelid IN (SELECT epoch_guard.table_tree(target)) AND tgfoid = 'epoch_guard.refuse_change'::regproc
        AND CASE
            WHEN tgname = 'epoch_protect_truncate' THEN true
            WHEN 3 <> (SELECT count(*) FROM pg_trigger
                WHERE tgrelid = t.tgrelid AND tgname ~ '^epoch_protect_(insert|update|delete)$') THEN true
            WHEN tgtype <> 5 THEN false
            WHEN relispartition AND tgrelid <> target THEN tgparentid = 0
            WHEN epoch_guard.given_template(t.oid) IS DISTINCT FROM template THEN true
            ELSE epoch_guard.scope_sql(target, epoch_guard.enforced_template(t.oid), 'NEW')
                <> epoch_guard.scope_sql(target, template, 'NEW') END
    ) THEN
        PERFORM epoch_guard.drop_triggers(target);
    END IF;
    FOR member IN
        SELECT oid::regclass AS name, relispartition AND oid <> target OR EXISTS (SELECT FROM pg_trigger
            WHERE (tgrelid, tgfoid) = (c.oid, 'epoch_guard.refuse_change'::regproc)) AS has_row_triggers
        FROM pg_class c WHERE oid IN (SELECT epoch_guard.table_tree(target))
            AND NOT EXISTS (SELECT FROM pg_trigger
                WHERE (tgrelid, tgfoid, tgnargs) = (c.oid, 'epoch_guard.refuse_change'::regproc, 1))
        ORDER BY oid <> target, oid
    LOOP
        EXECUTE format('CREATE TRIGGER epoch_protect AFTER INSERT OR UPDATE OR DELETE OR TRUNCATE
            ON %s EXECUTE FUNCTION epoch_guard.refuse_change(%L)', member.name, template);
        CONTINUE WHEN member.has_row_triggers;
        FOR event IN SELECT * FROM (VALUES
            ('insert', new_rest, new_rest), ('update', old_rest, new_rest), ('delete', old_rest, old_rest)
        ) events (name, rest, new_rest) LOOP
            EXECUTE format('CREATE TRIGGER epoch_protect_%1$s AFTER %1$s ON %2$s FOR EACH ROW
                WHEN (epoch_guard.require_admission(%3$L, %4$s, %5$s, %6$L))
                EXECUTE FUNCTION epoch_guard.refuse_change()',
                event.name, member.name, prefix, event.rest, event.new_rest, member.name);
        END LOOP;
    END LOOP;
    IF (SELECT relkind FROM pg_class WHERE oid = target) = 'p'
        AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = target AND tgname = 'epoch_protect_first_row') THEN
        EXECUTE format('CREATE TRIGGER epoch_protect_first_row BEFORE INSERT ON %s FOR EACH ROW
            EXECUTE FUNCTION epoch_guard.note_first_row()', target);
    END IF;
    FOR member IN SELECT tgname, tgrelid::regclass AS name FROM pg_trigger
        WHERE tgrelid IN (SELECT epoch_guard.table_tree(target))
            AND tgfoid = 'epoch_guard.refuse_change'::regproc AND tgenabled <> 'A'
    LOOP
        EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', member.name, member.tgname);
    END LOOP;
    PERFORM epoch_guard.note_protect(name) FROM epoch_guard.table_tree(target) name;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.cutoff(config epoch_guard.config)
 RETURNS bigint
 LANGUAGE plpgsql
AS $function$
DECLARE
    checked CONSTANT bigint := pg_sequence_last_value('epoch_guard.checked_start');
    due regclass;
    ms bigint;
BEGIN
    IF epoch_guard.examine_triggers('{}') THEN
        UPDATE epoch_guard.config c SET generation = c.generation + 1
        WHERE c.single = (SELECT free.single FROM epoch_guard.config free FOR UPDATE SKIP LOCKED);
    END IF;
    IF checked IS DISTINCT FROM epoch_guard.start_id() THEN
        ms := epoch_guard.to_ms(clock_timestamp() + config.skew);
        due := epoch_guard.cutoff_due();
        IF checked = 0 THEN
            ms := ms / 5000 * 5000 + 5000;
            due := CASE WHEN ms <> epoch_guard.last_cutoff(true) THEN due END;
        ELSIF (epoch_guard.copy_id(), epoch_guard.timeline_if_known())
            IN (SELECT * FROM epoch_guard.lineage) THEN
            ms := epoch_guard.to_ms(pg_postmaster_start_time() + config.skew);
        END IF;
        PERFORM epoch_guard.raise_cutoff(due, ms) WHERE due IS NOT NULL;
        PERFORM setval('epoch_guard.checked_start', epoch_guard.start_id());
    END IF;
    RETURN greatest(
        epoch_guard.last_cutoff(config.trust_failover), pg_sequence_last_value('epoch_guard.arrival_cutoff'));
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.database_id()
 RETURNS bigint
 LANGUAGE plpgsql
 STABLE
AS $function$
BEGIN
    RETURN (
        SELECT ('x' || left(encode(sha256(convert_to(concat_ws(' ',
            system_identifier, pg_database.oid, 'epoch_guard.fence'::regclass::oid
        ), 'UTF8')), 'hex'), 16))::bit(64)::bigint
        FROM pg_control_system(), pg_database WHERE datname = current_database()
    );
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
        SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger
        WHERE tgrelid IN (SELECT epoch_guard.table_tree(target)) AND tgparentid = 0
            AND tgfoid IN ('epoch_guard.refuse_change'::regproc, 'epoch_guard.note_first_row'::regproc)
        ORDER BY tgname
    LOOP
        EXECUTE command;
    END LOOP;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.end_of_wait()
 RETURNS timestamp with time zone
 LANGUAGE sql
AS $function$
    SELECT clock_timestamp() + coalesce(nullif(current_setting('lock_timeout')::interval, '0'), '1 minute')
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.end_stalled()
 RETURNS boolean
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    stalled CONSTANT text[] := nullif(current_setting('epochd.stalled', true), '');
    role CONSTANT text := current_setting('role');
    is_ended boolean := epoch_guard.terminate(stalled);
BEGIN
    IF NOT is_ended AND role <> 'none' THEN
        BEGIN
            PERFORM set_config('role', 'none', true);
            is_ended := epoch_guard.terminate(stalled);
            PERFORM set_config('role', role, true);
        EXCEPTION WHEN insufficient_privilege THEN
            NULL;
        END;
    END IF;
    IF NOT is_ended THEN
        RAISE WARNING 'a superseded holder keeps the fence locked, and this role may not end its connection'
            USING HINT = 'Let workers log in as one role, or GRANT pg_signal_backend TO the guard''s owner.';
    END IF;
    IF is_ended AND stalled IS DISTINCT FROM '{}' THEN
        PERFORM set_config('epochd.stalled', '', true);
    ELSIF clock_timestamp() - statement_timestamp() >= nullif(current_setting('lock_timeout')::interval, '0') THEN
        RAISE lock_not_available USING MESSAGE = 'canceling statement due to lock timeout',
            HINT = 'Another transaction holds the scope''s fence. Try again.';
    END IF;
    RETURN NULL;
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
    PERFORM epoch_guard.make_durable();
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.examine_triggers(renewed oid[])
 RETURNS boolean
 LANGUAGE plpgsql
AS $function$
DECLARE
    unseen CONSTANT epoch_guard.unseen_triggers[] :=
        ARRAY(SELECT u FROM epoch_guard.unseen_triggers u ORDER BY u.trigger);
    hash bigint;
    examined bigint;
    filled oid[];
BEGIN
    IF cardinality(unseen) = 0 THEN
        RETURN false;
    ELSIF NOT EXISTS (SELECT FROM epoch_guard.migration WHERE version = 15) THEN
        RETURN false;
    END IF;
    hash := hashtextextended(unseen::text, 0);
    filled := ARRAY(SELECT u.target FROM unnest(unseen) u
        WHERE NOT (u.target = ANY (renewed) AND age(u.written_by) <= 0) AND epoch_guard.has_earlier_rows(u));
    examined := (SELECT last_value FROM epoch_guard.examined_triggers);
    IF examined = ~hash THEN
        filled := '{}';
    ELSIF examined <> hash THEN
        PERFORM epoch_guard.raise_cutoff('epoch_guard.arrival_cutoff', epoch_guard.to_ms(clock_timestamp()))
        WHERE filled <> '{}';
        PERFORM setval('epoch_guard.examined_triggers', CASE WHEN filled = '{}' THEN ~hash ELSE hash END);
    END IF;
    INSERT INTO epoch_guard.seen_trigger
    SELECT u.*, coalesce(substring(epoch_guard.given_template(u.trigger) FROM '^[^{}]*'), ''),
        CASE WHEN u.target = ANY (filled) THEN a.last_value ELSE coalesce(before.cutoff, 0) END
    FROM epoch_guard.arrival_cutoff a, unnest(unseen) u LEFT JOIN (
        SELECT target, max(cutoff) AS cutoff FROM epoch_guard.seen_trigger GROUP BY target
    ) before USING (target);
    RETURN filled <> '{}';
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.finish(scope text, intent text, outcome bytea)
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
AS $function$
#variable_conflict use_variable
DECLARE
    bytes_max CONSTANT integer := (SELECT c.outcome_bytes FROM epoch_guard.config c WHERE c.single);
    number bigint;
BEGIN
    IF length(outcome) > bytes_max THEN
        PERFORM epoch_guard.refuse('TOO_LARGE', 'outcome',
            format('the outcome has %s bytes; at most %s are stored', length(outcome), bytes_max),
            'store less, or raise the setting outcome_bytes');
    END IF;
    INSERT INTO epoch_guard.intent AS i SELECT scope, intent, 0, 0, '0', now(), ''
    WHERE octet_length(scope || intent) <= 1024
    ON CONFLICT ON CONSTRAINT intent_pkey DO UPDATE SET outcome = outcome
    WHERE i.admitted_by = pg_current_xact_id() AND age(i.xmin) <= 0 RETURNING i.number INTO number;
    IF (number > 0) IS NOT TRUE THEN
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
    fence := epoch_guard.lock_ledger((SELECT c.scope FROM epoch_guard.call c WHERE c.id = id));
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
            PERFORM epoch_guard.record_intent(done);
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

CREATE OR REPLACE FUNCTION epoch_guard.grant_missing(role text, VARIADIC users text[])
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    command text;
BEGIN
    FOR command IN
        SELECT format('GRANT %s ON %s TO %s', privilege, target, role)
        FROM epoch_guard.objects o WHERE epoch_guard.intended_for(name) = ANY (users) AND NOT EXISTS (
            SELECT FROM aclexplode(acl) WHERE privilege_type = o.privilege
                AND CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END = role)
    LOOP
        EXECUTE command;
    END LOOP;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.had_ended(fence jsonb, config epoch_guard.config)
 RETURNS boolean
 LANGUAGE plpgsql
 STABLE
AS $function$
BEGIN
    IF config.floor_incarnation IS NULL THEN
        RETURN false;
    END IF;
    RETURN (SELECT epoch_guard.as_uuid(fence -> 'incarnation') = config.floor_incarnation AND CASE
        WHEN log_index IS NULL THEN epoch < config.floor_epoch
        ELSE epoch < config.floor_epoch - 1024 OR epoch < config.floor_epoch + 60 * 1024000
            AND epoch_guard.as_integer(fence -> 'index') <= log_index
    END AND NOT EXISTS (
        SELECT FROM epoch_guard.reseeded r WHERE (r.scope, r.epoch) = (fence ->> 'scope', g.epoch)
    ) FROM epoch_guard.last_reseed, epoch_guard.as_integer(fence -> 'epoch') g (epoch)) IS TRUE;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.has_earlier_rows(unseen epoch_guard.unseen_triggers)
 RETURNS boolean
 LANGUAGE sql
AS $function$
    SELECT CASE WHEN relpersistence <> 't' THEN pg_relation_size(unseen.target) > 0 END AND NOT EXISTS (
        SELECT FROM pg_trigger t
            JOIN pg_trigger original ON original.oid = t.tgparentid AND original.xmin <> t.xmin
            JOIN pg_attribute own ON own.attrelid = t.tgrelid AND own.attnum > 0 AND own.xmin = t.xmin
            JOIN pg_attribute system ON system.attrelid = t.tgrelid AND system.attname = 'ctid'
        WHERE t.oid = unseen.trigger AND own.xmin = system.xmin AND own.cmin = system.cmin)
    FROM pg_class WHERE oid = unseen.target
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.intended_for(object name)
 RETURNS text
 LANGUAGE sql
 IMMUTABLE
AS $function$
    SELECT CASE
        WHEN object IN ('refuse', 'shown', 'require_version', 'protect', 'unprotect', 'scope_sql',
            'table_tree', 'require_admission', 'refuse_change', 'check_statement', 'drop_triggers',
            'protect_again', 'scope_column', 'scope_part', 'scope_number', 'is_exempt', 'override',
            'note_protect', 'note_unprotect', 'note_tables', 'create_triggers', 'is_enforced',
            'given_template', 'enforced_template', 'note_first_row', 'record_batch') THEN 'everyone'
        WHEN object IN ('admit', 'finish', 'advance', 'record_refusal', 'import_bundles',
            'needs_bundles', 'fences', 'refusals', 'challenge', 'admit_known', 'try_admit',
            'try_advance', 'keep_refusal', 'end_stalled', 'terminate', 'is_verified',
            'admit_at_once', 'advance_at_once') THEN 'writers'
        WHEN object IN ('calls', 'confirm_grant', 'try_begin_call', 'begin_call', 'renew_call', 'finish_call',
            'resend_call', 'probe_ledger', 'fail_call', 'fail_intent', 'reopen_intent', 'ended_intents',
            'intent_past') THEN 'gateways'
    END
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.is_exempt(scope text)
 RETURNS boolean
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
AS $function$
#variable_conflict use_variable
BEGIN
    IF epoch_guard.is_overriding() THEN
        PERFORM epoch_guard.override_scope(scope);
        RETURN true;
    ELSIF current_setting('session_replication_role') = 'replica'
        AND EXISTS (SELECT FROM pg_stat_subscription WHERE pid = pg_backend_pid()) THEN
        PERFORM epoch_guard.expect_cutoff();
        RETURN true;
    END IF;
    RETURN false;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.is_overriding()
 RETURNS boolean
 LANGUAGE plpgsql
AS $function$
BEGIN
    PERFORM FROM epoch_guard.overridden o WHERE o.transaction OPERATOR(pg_catalog.=) pg_catalog.pg_current_xact_id()
        AND pg_catalog.age(o.xmin) OPERATOR(pg_catalog.<=) 0;
    RETURN FOUND;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.is_verified(certificate text, scope text)
 RETURNS boolean
 LANGUAGE plpgsql
 STABLE SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
AS $function$
#variable_conflict use_variable
BEGIN
    IF epoch_guard.may_have_fence(scope) THEN
        PERFORM FROM epoch_guard.fence f, epoch_guard.config c
        WHERE f.scope = scope AND sha256(convert_to(certificate, 'UTF8')) = ANY (f.verified)
            AND c.single AND f.verified_under = c.generation # (TABLE epoch_guard.cache_key)
            AND f.verified_until - c.skew > clock_timestamp();
    END IF;
    RETURN FOUND;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.keep_refusal(detail jsonb, certificate text DEFAULT NULL::text)
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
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
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.leave_witness()
 RETURNS void
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF NOT EXISTS (SELECT FROM epoch_guard.witness WHERE copy_id = (SELECT epoch_guard.copy_id())) THEN
        INSERT INTO epoch_guard.witness VALUES (epoch_guard.copy_id());
        INSERT INTO epoch_guard.lineage
        SELECT epoch_guard.copy_id(), epoch_guard.timeline_if_known()
        EXCEPT SELECT * FROM epoch_guard.lineage;
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.limit_wait(wait interval, until timestamp with time zone)
 RETURNS text
 LANGUAGE sql
AS $function$
    SELECT set_config('lock_timeout',
        greatest(1, epoch_guard.duration_ms(least(wait, until - clock_timestamp())))::text, true)
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.lock_fence(certificate text, scope text, operation text, config epoch_guard.config, intent text, payload_sha256 bytea, at_once boolean, OUT fence epoch_guard.fence, OUT raised boolean)
 RETURNS record
 LANGUAGE plpgsql
AS $function$
DECLARE
    passed CONSTANT record := epoch_guard.pass_fence(
        certificate, scope, operation, config, intent, payload_sha256, at_once, counts_write => false);
BEGIN
    fence := passed.fence;
    raised := passed.raised;
    IF passed.is_known AND operation = 'barrier' THEN
        PERFORM epoch_guard.request_commit_work();
    ELSIF raised IS NOT NULL AND (passed.inserted OR passed.is_known) IS NOT TRUE THEN
        PERFORM epoch_guard.store_fence(fence);
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.make_durable()
 RETURNS void
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        PERFORM set_config('synchronous_commit', CASE WHEN trust_failover THEN 'on' ELSE 'local' END, true)
        FROM epoch_guard.config WHERE single AND (trust_failover OR current_setting('synchronous_commit') = 'off');
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.may_have_fence(scope text)
 RETURNS boolean
 LANGUAGE sql
AS $function$
    SELECT pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.<>) 'serializable'
        OR epoch_guard.probe_fence(scope)
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.note_first_row()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF pg_catalog.pg_relation_size(TG_RELID) OPERATOR(pg_catalog.=) 0 THEN
        PERFORM epoch_guard.note_tables();
    END IF;
    RETURN NEW;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.note_names()
 RETURNS void
 LANGUAGE sql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
    WITH former AS (
        DELETE FROM epoch_guard.protected_name WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM epoch_guard.protected_name WHERE target::regclass::text <> name FOR UPDATE SKIP LOCKED))
        RETURNING name)
    INSERT INTO epoch_guard.protected_name SELECT name, NULL FROM former
    UNION SELECT target::regclass::text, target FROM epoch_guard.insert_triggers JOIN pg_class c ON c.oid = target
    WHERE NOT relispartition AND relpersistence <> 't' EXCEPT TABLE epoch_guard.protected_name
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.note_protect(target regclass)
 RETURNS void
 LANGUAGE sql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
    INSERT INTO epoch_guard.protected_name SELECT $1::text, oid FROM pg_class
    WHERE oid = $1 AND relpersistence <> 't' AND NOT relispartition AND epoch_guard.is_enforced($1)
    EXCEPT TABLE epoch_guard.protected_name;
    SELECT epoch_guard.expect_cutoff() FROM pg_class c
    WHERE c.oid = $1 AND relpersistence <> 't'
        AND EXISTS (SELECT FROM pg_trigger t
            WHERE tgrelid = $1 AND tgfoid = 'epoch_guard.refuse_change'::regproc AND age(t.xmin) <= 0)
        AND (EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid = $1)
            OR $1 IN (TABLE epoch_guard.opened) AND pg_relation_size($1) > 0
                AND NOT EXISTS (SELECT FROM epoch_guard.fence))
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.note_unprotect(target regclass)
 RETURNS void
 LANGUAGE sql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
    INSERT INTO epoch_guard.opened
    SELECT epoch_guard.table_tree($1) WHERE NOT EXISTS (SELECT FROM epoch_guard.fence)
    ON CONFLICT DO NOTHING;
    DELETE FROM epoch_guard.protected_name WHERE name IN (
        SELECT member::text FROM epoch_guard.table_tree($1) member JOIN pg_class c ON c.oid = member
        WHERE pg_has_role(session_user, relowner, 'MEMBER'));
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.override(reason text, pause_writers boolean DEFAULT false)
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
BEGIN
    IF NOT EXISTS (
        SELECT FROM pg_roles WHERE pg_has_role(session_user, oid, 'MEMBER')
            AND (rolname = current_user OR rolname IN (SELECT role FROM epoch_guard.maintainer))
    ) THEN
        PERFORM epoch_guard.refuse('PERMISSION_DENIED', 'override',
            format('the role %I may not write without a certificate', session_user),
            'have the guard''s owner run `epochctl guard install --maintainer ROLE`');
    ELSIF (reason ~ '\S' AND length(reason) <= 4096) IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'reason',
            'the reason is empty, or longer than 4,096 characters', 'say why the rows are changed');
    END IF;
    INSERT INTO epoch_guard.overridden (reason) VALUES (reason) ON CONFLICT DO NOTHING;
    PERFORM set_config('epochd.override_batches', epoch_guard.batches()::text, true);
    IF pause_writers THEN
        PERFORM epoch_guard.pause_writers();
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.override_scope(scope text)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    setting CONSTANT pg_catalog.text := epoch_guard.batch_setting();
    batch pg_catalog.text := coalesce(pg_catalog.current_setting(setting, true), '');
BEGIN
    IF pg_catalog.octet_length(scope) OPERATOR(pg_catalog.<=) 512 AND scope OPERATOR(pg_catalog.!~~) E'%\n%' THEN
        IF batch OPERATOR(pg_catalog.=) '' THEN
            SET CONSTRAINTS epoch_guard.close_batch DEFERRED;
            INSERT INTO epoch_guard.open_batch DEFAULT VALUES RETURNING ctid INTO batch;
        END IF;
        batch := pg_catalog.set_config(setting, batch OPERATOR(pg_catalog.||) (E'\n' OPERATOR(pg_catalog.||) scope), true);
        IF (pg_catalog.octet_length(batch) OPERATOR(pg_catalog./) 8) OPERATOR(pg_catalog.+) 32
            OPERATOR(pg_catalog.>) epoch_guard.batches() THEN
            PERFORM epoch_guard.record_batch(false);
        END IF;
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.pass_fence(certificate text, scope text, operation text, config epoch_guard.config, intent text, payload_sha256 bytea, at_once boolean, counts_write boolean, OUT fence epoch_guard.fence, OUT raised boolean, OUT inserted boolean, OUT is_known boolean)
 RETURNS record
 LANGUAGE plpgsql
 SET jit TO 'off'
AS $function$
#variable_conflict use_variable
DECLARE
    hash CONSTANT bytea := sha256(convert_to(certificate, 'UTF8'));
    looked_up CONSTANT text := CASE WHEN epoch_guard.may_have_fence(scope) THEN scope END;
    seen record;
    signed record;
    answer text;
    claims epoch_guard.claims;
    cutoff bigint;
    standing text;
    mark bigint;
    locked record;
    facts jsonb;
    detail jsonb;
    recorded boolean;
BEGIN
    SELECT k.key # config.generation AS key, f.scope, f.origin, f.verified, f.verified_under INTO seen
    FROM epoch_guard.cache_key k LEFT JOIN epoch_guard.fence f ON f.scope = looked_up;
    IF hash = ANY (seen.verified) AND seen.verified_under = seen.key THEN
        IF NOT epoch_guard.announce_first(epoch_guard.mark(hash)) THEN
            PERFORM epoch_guard.announce(epoch_guard.mark(hash));
        END IF;
        IF at_once THEN
            PERFORM FROM epoch_guard.fence f WHERE f.scope = scope FOR UPDATE NOWAIT;
        END IF;
        SELECT * INTO fence FROM epoch_guard.fence f
        WHERE f.scope = scope AND hash = ANY (f.verified) AND f.verified_under = seen.key FOR UPDATE;
        is_known := fence.verified_until > clock_timestamp();
        IF is_known THEN
            raised := false;
            RETURN;
        END IF;
    END IF;

    IF NOT epoch_guard.is_name(scope, 512) THEN
        PERFORM epoch_guard.require_name('scope', scope, 512);
    END IF;
    facts := jsonb_build_object('operation', operation, 'scope', scope, 'intent', intent);
    cutoff := epoch_guard.cutoff(config);
    BEGIN
        signed := epoch_guard.read_certificate(certificate, config);
        answer := epoch_guard.answer_in(signed.payload);
        standing := CASE WHEN answer IS NULL AND seen.origin IS DISTINCT FROM 'override'
            AND epoch_guard.issued_ms(signed.payload)
                > greatest(cutoff, epoch_guard.to_ms(pg_postmaster_start_time() + config.skew))
            AND NOT epoch_guard.had_ended(signed.payload -> 'fence', config)
            THEN 'good' ELSE epoch_guard.standing(signed.payload, config, cutoff) END;
        IF at_once AND (standing <> 'good' OR epoch_guard.as_time(config.bundle -> 'exp') <= clock_timestamp()) THEN
            RETURN;
        END IF;
        claims := epoch_guard.verify(signed.parts, signed.payload, config);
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

    FOREACH mark IN ARRAY
        ARRAY[-claims.epoch, epoch_guard.mark(int8send(-claims.epoch) || convert_to(scope, 'UTF8'))]
    LOOP
        IF NOT epoch_guard.announce_first(mark) THEN
            PERFORM epoch_guard.announce(mark);
        END IF;
    END LOOP;
    IF seen.scope IS NOT NULL THEN
        SELECT * INTO fence FROM epoch_guard.fence f WHERE f.scope = scope FOR UPDATE SKIP LOCKED;
    END IF;
    IF fence.scope IS NULL THEN
        IF at_once AND seen.scope IS NOT NULL THEN
            RETURN;
        END IF;
        fence := ROW(scope, CASE WHEN counts_write THEN pg_current_xact_id() END, epoch_guard.now_ms(),
            counts_write::integer, (counts_write AND intent IS NOT NULL)::integer, seen.key, claims.valid_until,
            ARRAY[hash], claims.incarnation, claims.epoch, clock_timestamp(), claims.origin, claims.holder);
        IF at_once THEN
            locked := epoch_guard.take_fence(fence);
        ELSE
            locked := epoch_guard.await_fence(fence, standing IN ('good', 'restarted'));
        END IF;
        fence := locked.fence;
        inserted := locked.inserted;
        IF inserted IS NULL THEN
            RETURN;
        END IF;
    END IF;
    raised := inserted IS TRUE;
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
    IF standing <> 'good' THEN
        PERFORM epoch_guard.require_standing(standing, claims, cutoff, facts);
    ELSIF answer IS NOT NULL THEN
        PERFORM epoch_guard.record_proof(scope, claims.epoch, cutoff);
    END IF;
    PERFORM epoch_guard.leave_witness();
    PERFORM epoch_guard.request_commit_work();
    IF claims.epoch > coalesce(pg_sequence_last_value('epoch_guard.newest_epoch'), 0) THEN
        PERFORM setval('epoch_guard.newest_epoch', claims.epoch);
    END IF;

    IF inserted THEN
        fence.admitted_by := NULL;
        fence.revision := 0;
        fence.intents := 0;
        RETURN;
    ELSIF (claims.incarnation, claims.epoch) > (fence.incarnation, fence.epoch) THEN
        raised := true;
        fence := ROW(scope, NULL, NULL, fence.revision, fence.intents, NULL, NULL, '{}',
            claims.incarnation, claims.epoch, clock_timestamp(), claims.origin, claims.holder);
    ELSIF (claims.origin, claims.holder) IS DISTINCT FROM (fence.origin, fence.holder) THEN
        PERFORM epoch_guard.refuse('EPOCH_FORKED', 'fork',
            format('epoch %s was admitted here for another grant', claims.epoch),
            'stop and call an operator: disks or machines were rolled back', facts);
    ELSIF fence.verified_under <> seen.key OR fence.verified_until <= clock_timestamp() THEN
        fence.verified := '{}';
        fence.verified_until := NULL;
    END IF;
    fence.verified := hash || (array_remove(fence.verified, hash))[1:15];
    fence.verified_under := seen.key;
    fence.verified_until := least(fence.verified_until, claims.valid_until);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.pause_writers()
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    lock_timeout CONSTANT text := current_setting('lock_timeout');
    until CONSTANT timestamptz := epoch_guard.end_of_wait();
    wait interval := '200 ms';
BEGIN
    LOOP
        IF EXISTS (SELECT FROM pg_locks WHERE relation = 'epoch_guard.fence'::regclass AND granted
            AND mode <> 'AccessShareLock' AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) THEN
            RAISE deadlock_detected USING MESSAGE = 'a writer waits for this transaction, so the pause gives way',
                HINT = 'Call override(REASON, pause_writers => true) before the transaction locks a table or a row.';
        END IF;
        BEGIN
            PERFORM epoch_guard.limit_wait(wait, until);
            LOCK epoch_guard.fence IN EXCLUSIVE MODE;
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_sleep(date_part('epoch', least(wait / 2, until - clock_timestamp())));
            wait := greatest(2 * wait, current_setting('deadlock_timeout')::interval * 1.5);
            IF clock_timestamp() >= until THEN
                RAISE lock_not_available USING MESSAGE = 'the pause has timed out, waiting for an open write',
                    HINT = 'Find it in pg_stat_activity, or set a longer lock_timeout. The default here is a minute.';
            END IF;
        END;
    END LOOP;
    PERFORM set_config('lock_timeout', lock_timeout, true);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.pin(pin text, replace boolean DEFAULT false)
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    pieces text[] := string_to_array(epoch_guard.trimmed(pin), ':');
    new_cluster uuid := epoch_guard.as_uuid(to_jsonb(pieces[2]));
    new_root bytea := epoch_guard.as_32_bytes(to_jsonb(pieces[3]));
    config epoch_guard.config;
BEGIN
    CALL epoch_guard.refill();
    IF pieces[1] <> 'epochd-root' OR cardinality(pieces) <> 3
        OR new_cluster IS NULL OR new_root IS NULL THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'pin',
            'the pin is not of the form epochd-root:<cluster id>:<root key>',
            'take it from `epochctl key pin`');
    END IF;
    SELECT * INTO config FROM epoch_guard.config FOR UPDATE;
    IF (config.cluster, config.root) = (new_cluster, new_root) THEN
        RETURN;
    ELSIF config.root IS NOT NULL AND replace IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'other_pin',
            format('the guard has another pin, of the cluster %s', config.cluster),
            'check the pin; to replace it, run `epochctl guard install --pin PIN --replace-pin`');
    END IF;
    UPDATE epoch_guard.config SET generation = generation + 1, cluster = new_cluster,
        root = new_root, bundle = NULL, statement = NULL, keys = '{}' WHERE single;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.probe_fence(scope text)
 RETURNS boolean
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET lock_timeout TO '20ms'
AS $function$
BEGIN
    INSERT INTO epoch_guard.fence VALUES (scope, NULL, NULL, 0, 0, 0, now(), '{}',
        '00000000-0000-0000-0000-000000000000', 0, now(), '') ON CONFLICT DO NOTHING;
    RAISE USING ERRCODE = CASE WHEN FOUND THEN 'no_data_found' ELSE 'unique_violation' END;
EXCEPTION WHEN OTHERS THEN
    RETURN SQLSTATE <> 'P0002';
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.problems(OUT blocks boolean, OUT problem text, OUT next_step text)
 RETURNS SETOF record
 LANGUAGE sql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
    WITH config AS (
        SELECT *, epoch_guard.as_time(bundle -> 'exp') AS expires FROM epoch_guard.config
    ), guard AS (
        SELECT relowner::regrole AS owner FROM pg_class WHERE oid = 'epoch_guard.fence'::regclass
    ), protected AS (
        SELECT DISTINCT c.oid::regclass AS name, c.relowner, c.relispartition, n.nspowner
        FROM pg_trigger t, epoch_guard.table_tree(t.tgrelid) member
            JOIN pg_class c ON c.oid = member JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE t.tgfoid = 'epoch_guard.refuse_change'::regproc AND c.relpersistence <> 't'
    ), filled AS (
        SELECT target FROM epoch_guard.unseen_triggers u WHERE epoch_guard.has_earlier_rows(u)
        UNION
        SELECT target FROM epoch_guard.insert_triggers JOIN epoch_guard.seen_trigger s USING (target),
            epoch_guard.last_reseed r
        WHERE s.cutoff > greatest(r.cutoff, epoch_guard.to_ms(now() - interval '12 hours'))
    )
    SELECT true, 'the guard trusts no cluster yet', 'run `epochctl guard install --pin PIN`'
    FROM config WHERE root IS NULL
    UNION ALL
    SELECT (expires + skew > now()) IS NOT TRUE,
        coalesce('the trust bundle ends at ' || expires, 'the guard has no trust bundle'),
        'run `epochctl guard install` to import the newest'
    FROM config WHERE root IS NOT NULL AND (expires IS NULL
        OR expires < now() + (bundle -> 'lifetime')::bigint * interval '0.25 seconds')
    UNION ALL
    SELECT false, 'this database may lack fences (a restore, copy, crash, failover or new guard), so '
            || 'grants from before must prove that they are still held',
        'the libraries do that by themselves; for plain SQL writers, run `epochctl guard reseed`'
    FROM config, epoch_guard.last_reseed r, epoch_guard.last_cutoff(trust_failover) latest
    WHERE latest > greatest(r.cutoff, epoch_guard.to_ms(now() - interval '12 hours'))
        OR epoch_guard.cutoff_due() = 'epoch_guard.copy_cutoff'::regclass
        OR epoch_guard.cutoff_due() IS NOT NULL AND NOT trust_failover
    UNION ALL
    SELECT false, 'no role may admit writes', 'run `epochctl guard install --writer ROLE`'
    FROM guard JOIN pg_roles ON pg_roles.oid = owner
    WHERE NOT rolcanlogin AND NOT EXISTS (SELECT FROM epoch_guard.writers)
    UNION ALL
    SELECT false, 'the guard''s tables have row security, so a pg_dump without BYPASSRLS fails',
        'run `epochctl guard install`, or repeat SELECT epoch_guard.lift_row_security() until it is true'
    WHERE EXISTS (SELECT FROM pg_class WHERE relnamespace = 'epoch_guard'::regnamespace AND relrowsecurity)
    UNION ALL
    SELECT false, format('%s has the triggers of version 6, which a dropped column removes, and which '
            || 'let rows share a scope', name),
        format('as its owner, run SELECT epoch_guard.protect(%L, %L)', name, template)
    FROM epoch_guard.outdated_tables
    UNION ALL
    SELECT false, 'the writers have several roles, and one cannot end another''s stalled transaction',
        format('if they share scopes, run GRANT pg_signal_backend TO %s', owner)
    FROM guard WHERE NOT pg_has_role(owner, 'pg_signal_backend', 'USAGE') AND 1 < (
        SELECT count(*) FROM epoch_guard.writers WHERE NOT pg_has_role(role, 'pg_signal_backend', 'USAGE'))
    UNION ALL
    SELECT false, format('the writer %s can write without a certificate, through override()', w.role),
        'give people and migrations a role of their own'
    FROM epoch_guard.writers w WHERE EXISTS (
        SELECT FROM epoch_guard.maintainer m JOIN pg_roles ON rolname = m.role
        WHERE pg_has_role(w.role, oid, 'MEMBER'))
    UNION ALL
    SELECT false, 'no table is protected, so a writer can skip the guard', 'call epoch_guard.protect'
    WHERE NOT EXISTS (SELECT FROM protected) AND (
        SELECT bool_and(has_function_privilege(w.role, 'epoch_guard.begin_call'::regproc, 'EXECUTE'))
        FROM epoch_guard.writers w) IS NOT TRUE
    UNION ALL
    SELECT false, format('the guard belongs to %s, a role that can log in', owner),
        'install it as a role without login (`--owner`), or keep applications from using this one'
    FROM guard JOIN pg_roles ON pg_roles.oid = owner WHERE rolcanlogin
    UNION ALL
    SELECT false, format('the writer %s can act as the guard''s owner %s', role, owner),
        'revoke that membership'
    FROM epoch_guard.writers, guard WHERE pg_has_role(role, owner, 'MEMBER')
    UNION ALL
    SELECT false, format('%s has more privileges on the guard than a writer needs', grantee),
        'run `epochctl guard install`, or CALL epoch_guard.set_privileges()'
    FROM epoch_guard.excess_privileges GROUP BY grantee
    UNION ALL
    SELECT false, format('the writer %s owns %s, and can drop its triggers', role, name),
        format('run ALTER TABLE %s OWNER TO a role that the application cannot use', name)
    FROM epoch_guard.writers, protected WHERE pg_has_role(role, relowner, 'MEMBER')
    UNION ALL
    SELECT false, format('the writer %s owns the schema of %s, and can drop the table', role, name),
        'give the schema, or the database if it is `public`, to another role'
    FROM epoch_guard.writers, (
        SELECT name, nspowner FROM protected
        UNION SELECT 'epoch_guard.fence', nspowner FROM pg_namespace
        WHERE oid = 'epoch_guard'::regnamespace
    ) tables WHERE pg_has_role(role, nspowner, 'MEMBER')
    UNION ALL
    SELECT false, format('the writer %s can create and replace triggers on %s', role, name),
        format('run REVOKE TRIGGER ON %s FROM %s', name, role)
    FROM epoch_guard.writers, protected
    WHERE has_table_privilege(role, name, 'TRIGGER') AND NOT pg_has_role(role, relowner, 'MEMBER')
    UNION ALL
    SELECT NOT epoch_guard.is_enforced(name), format(CASE
            WHEN is_dropped THEN 'the row triggers on %s are gone, as after a dropped column or a detached partition'
            WHEN is_new_partition THEN 'a writer may TRUNCATE the new partition %s'
            WHEN epoch_guard.is_enforced(name) THEN 'a trigger of the guard on %s is missing or not always enabled'
            ELSE 'a trigger of the guard on %s is missing or not always enabled, so the table takes writes '
                || 'without a certificate' END, name),
        'call epoch_guard.protect again, or unprotect'
    FROM protected, LATERAL (
        SELECT count(*) FILTER (WHERE tgenabled = 'A') AS enabled,
            count(*) > 0 AND count(*) FILTER (WHERE tgnargs = 0) < 3 AS is_dropped,
            relispartition AND count(*) = 3 AND bool_and(tgnargs = 0 AND tgenabled = 'A') AS is_new_partition
        FROM pg_trigger WHERE tgrelid = name AND tgfoid = 'epoch_guard.refuse_change'::regproc
    ) triggers WHERE enabled < 4 AND (NOT is_new_partition
        OR EXISTS (SELECT FROM epoch_guard.writers WHERE has_table_privilege(role, name, 'TRUNCATE')))
    UNION ALL
    SELECT DISTINCT true, name || ' has taken the name of a protected table, and takes writes without a certificate',
        'call epoch_guard.protect for it, or epoch_guard.unprotect if that is intended'
    FROM epoch_guard.protected_name JOIN pg_class c ON c.oid::regclass::text = name AND relkind IN ('r', 'p')
    WHERE c.oid NOT IN (SELECT p.name FROM protected p)
    UNION ALL
    SELECT DISTINCT false, format('the protected table %s was renamed or dropped, so the guard cannot tell '
            || 'whether an unprotected table has taken its place', name),
        'protect any such table, and run `epochctl guard install`'
    FROM epoch_guard.protected_name WHERE target::regclass::text NOT IN (SELECT name FROM epoch_guard.protected_name)
        AND name NOT IN (SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'p'))
    UNION ALL
    SELECT false, format('rows of %s were written without the guard and may lack fences, so grants from '
            || 'before must prove that they are still held',
            string_agg(DISTINCT coalesce(pg_partition_root(target), target::regclass)::text, ', ')),
        'the libraries do that by themselves; for plain SQL writers, run `epochctl guard reseed`'
    FROM filled HAVING count(*) > 0
    UNION ALL
    SELECT false, format('gateways have calls in doubt: %s', count(*)), 'run `epoch-gateway doubts`'
    FROM epoch_guard.calls WHERE state = 'in_doubt' HAVING count(*) > 0
    UNION ALL
    SELECT false, * FROM epoch_guard.retention_problems()
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.publish_generation()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
BEGIN
    IF TG_RELID = 'epoch_guard.config'::regclass THEN
        PERFORM setval('epoch_guard.generation', NEW.generation);
        PERFORM epoch_guard.make_durable();
    END IF;
    RETURN NULL;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.queue_at_commit(is_last boolean)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    request tid;
BEGIN
    IF NOT is_last THEN
        SET CONSTRAINTS epoch_guard.at_commit DEFERRED;
    END IF;
    INSERT INTO epoch_guard.commit_request VALUES (is_last) RETURNING ctid INTO request;
    DELETE FROM epoch_guard.commit_request WHERE ctid = request;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.read_certificate(certificate text, config epoch_guard.config, OUT parts epoch_guard.part[], OUT payload jsonb)
 RETURNS record
 LANGUAGE plpgsql
AS $function$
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
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.record_batch(is_last boolean)
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
AS $function$
DECLARE
    lock_timeout CONSTANT text := current_setting('lock_timeout');
    until CONSTANT timestamptz := epoch_guard.end_of_wait();
    lines CONSTANT text[] := string_to_array(current_setting(epoch_guard.batch_setting(), true), E'\n');
    scopes CONSTANT text[] := lines[2:];
BEGIN
    IF coalesce(lines, '{}') = '{}' THEN
        RETURN;
    END IF;
    DELETE FROM epoch_guard.open_batch WHERE ctid = lines[1]::tid;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    PERFORM set_config(epoch_guard.batch_setting(), '', true);
    PERFORM epoch_guard.request_commit_work();
    IF is_last AND NOT EXISTS (SELECT scope FROM epoch_guard.fence WHERE scope = ANY (scopes) EXCEPT
        SELECT * FROM (SELECT scope FROM epoch_guard.fence WHERE scope = ANY (scopes) FOR UPDATE SKIP LOCKED) free) THEN
        PERFORM epoch_guard.count_override(scopes);
        RETURN;
    END IF;
    LOOP
        BEGIN
            PERFORM epoch_guard.limit_wait('200 ms', until);
            PERFORM epoch_guard.count_override(scopes);
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            IF EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) THEN
                RAISE deadlock_detected USING
                    MESSAGE = 'a holder is writing in a scope that the override has changed, so the override gives way',
                    HINT = 'Run the transaction again, or call override(REASON, pause_writers => true).';
            ELSIF clock_timestamp() >= until THEN
                RAISE;
            END IF;
        END;
    END LOOP;
    PERFORM set_config('lock_timeout', lock_timeout, true);
    PERFORM set_config('epochd.override_batches', (epoch_guard.batches() + 1)::text, true);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.record_intent(fresh epoch_guard.intent)
 RETURNS epoch_guard.intent
 LANGUAGE plpgsql
AS $function$
DECLARE
    live epoch_guard.intent;
BEGIN
    INSERT INTO epoch_guard.intent SELECT (fresh).* ON CONFLICT ON CONSTRAINT intent_pkey DO NOTHING;
    IF FOUND THEN
        RETURN NULL;
    END IF;
    live := epoch_guard.live_intent(fresh.scope, fresh.intent);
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
            IF try = 2 THEN
                RAISE;
            END IF;
        END;
    END LOOP;
    RETURN NULL;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.record_proof(scope text, epoch bigint, cutoff bigint)
 RETURNS void
 LANGUAGE sql
AS $function$
    INSERT INTO epoch_guard.proof VALUES ($1, $2, $3, epoch_guard.start_id()) ON CONFLICT (scope) DO UPDATE
    SET epoch = excluded.epoch, cutoff = excluded.cutoff, start_id = excluded.start_id
$function$;

CREATE OR REPLACE PROCEDURE epoch_guard.refill()
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $procedure$
BEGIN
    IF NOT EXISTS (SELECT FROM epoch_guard.migration) THEN
        INSERT INTO epoch_guard.migration SELECT step, step <= 6 FROM generate_series(1, 20) step;
        INSERT INTO epoch_guard.config (database_id, timeline, intents_per_scope)
        VALUES (0, '', epoch_guard.unlimited());
        INSERT INTO epoch_guard.last_reseed DEFAULT VALUES;
        INSERT INTO epoch_guard.patience DEFAULT VALUES;
        PERFORM epoch_guard.store_comb(epoch_guard.negated_base());
        INSERT INTO epoch_guard.birth DEFAULT VALUES;
        PERFORM epoch_guard.leave_witness();
        PERFORM setval('epoch_guard.checked_start', epoch_guard.start_id());
        PERFORM epoch_guard.raise_cutoff('epoch_guard.copy_cutoff', epoch_guard.to_ms(clock_timestamp()))
        WHERE EXISTS (SELECT FROM pg_class
            WHERE CASE WHEN relkind = 'r' AND oid >= 16384 AND relnamespace <> 'epoch_guard'::regnamespace
                THEN pg_relation_size(oid) > 0 END);
        PERFORM epoch_guard.expect_cutoff() WHERE EXISTS (SELECT FROM pg_subscription_rel);
    END IF;
    PERFORM epoch_guard.note_tables();
END $procedure$;

CREATE OR REPLACE FUNCTION epoch_guard.refuse_change()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF pg_catalog.current_setting('epochd.override_batches', true) OPERATOR(pg_catalog.<>) '' THEN
        PERFORM epoch_guard.record_batch(true);
    END IF;
    BEGIN
        IF TG_OP OPERATOR(pg_catalog.<>) 'TRUNCATE' AND (pg_catalog.pg_get_object_address('trigger',
            ARRAY[TG_TABLE_SCHEMA, TG_TABLE_NAME, 'epoch_protect_update']::pg_catalog.text[], '{}')).objid IS NOT NULL
        THEN
            RETURN NEW;
        END IF;
    EXCEPTION WHEN undefined_object OR insufficient_privilege THEN
        NULL;
    END;
    PERFORM epoch_guard.check_statement(TG_OP, TG_RELID, TG_ARGV[0]);
    RETURN NEW;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.request_commit_work()
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    counter CONSTANT text := 'epochd.commit_requests_' || 'epoch_guard.fence'::regclass::oid;
    earlier CONSTANT integer := concat(0, current_setting(counter, true));
BEGIN
    PERFORM set_config(counter, (earlier + 1)::text, true);
    IF earlier % 16 = 0 THEN
        PERFORM epoch_guard.queue_at_commit(is_last => false);
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.require_admission(prefix text, rest text, new_rest text, target regclass)
 RETURNS boolean
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET enable_seqscan TO 'off'
AS $function$
DECLARE
    ignored pg_catalog.text;
BEGIN
    IF (pg_catalog.current_setting('epochd.override_batches', true) OPERATOR(pg_catalog.<>) ''
        AND new_rest OPERATOR(pg_catalog.=) rest) IS TRUE AND epoch_guard.is_overriding() THEN
        ignored := epoch_guard.override_scope(prefix OPERATOR(pg_catalog.||) rest);
        RETURN false;
    ELSIF pg_catalog.current_setting('epochd.new_fence', true) OPERATOR(pg_catalog.<>) '' THEN
        PERFORM FROM epoch_guard.admitted a
        WHERE a.place OPERATOR(pg_catalog.=) pg_catalog.current_setting('epochd.new_fence')::pg_catalog.tid
            AND pg_catalog.texteq(a.scope, prefix OPERATOR(pg_catalog.||) rest);
    END IF;
    IF NOT FOUND THEN
        PERFORM FROM epoch_guard.admitted a WHERE a.scope OPERATOR(pg_catalog.=) (prefix OPERATOR(pg_catalog.||) rest);
    END IF;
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

CREATE OR REPLACE FUNCTION epoch_guard.require_exemption(scope text)
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
BEGIN
    IF NOT epoch_guard.is_exempt(scope) THEN
        PERFORM epoch_guard.refuse('PERMISSION_DENIED', 'not_admitted',
            CASE WHEN scope IS NULL THEN 'the row has no scope, because a column of it is NULL'
                ELSE format('this transaction has not admitted the row''s scope %s',
                    epoch_guard.shown(scope)) END,
            'acquire exactly this scope, and admit it first in the same transaction; '
                || 'after a replay, skip the write; in a migration, call override() first in the same transaction',
            jsonb_build_object('operation', 'write', 'scope', left(scope, 512)));
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.require_owner()
 RETURNS trigger
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
BEGIN
    IF NOT pg_catalog.has_table_privilege(TG_RELID, 'TRUNCATE WITH GRANT OPTION') THEN
        RAISE insufficient_privilege
            USING MESSAGE = 'only the guard''s own functions change its tables';
    END IF;
    RETURN NEW;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.require_standing(standing text, claims epoch_guard.claims, cutoff bigint, facts jsonb)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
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
            format('present once the certificate from `epochctl certify SCOPE --epoch %s --audience %s` '
                || '(beside the grant''s own audience), or retry with one issued after %s, which '
                || '`epochctl run` puts into EPOCH_CERT_FILE; if the cluster gives none, stop '
                || 'and save your work', claims.epoch, epoch_guard.challenge_for(cutoff),
                to_timestamp(epoch_guard.scope_cutoff(claims.scope, epoch_guard.pinned_config()) / 1000 + 1)),
            facts || jsonb_build_object('challenge', epoch_guard.challenge_for(cutoff)));
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.scope_cutoff(scope text, config epoch_guard.config)
 RETURNS bigint
 LANGUAGE plpgsql
AS $function$
#variable_conflict use_variable
BEGIN
    RETURN greatest(
        epoch_guard.last_cutoff(config.trust_failover),
        (SELECT max(s.cutoff) FROM epoch_guard.seen_trigger s
            WHERE s.cutoff > 0 AND starts_with(scope, s.prefix)),
        CASE WHEN epoch_guard.may_have_fence(scope) THEN (SELECT epoch_guard.to_ms(f.raised_at)
            FROM epoch_guard.fence f WHERE f.scope = scope AND f.origin = 'override'
                AND epoch_guard.to_ms(f.raised_at) > coalesce(config.floor_epoch >> 10, 0)) END);
END $function$;

CREATE OR REPLACE PROCEDURE epoch_guard.set_privileges()
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $procedure$
DECLARE
    command text;
BEGIN
    FOR command IN
        SELECT 'GRANT USAGE ON SCHEMA epoch_guard TO PUBLIC'
        WHERE NOT has_schema_privilege('public', 'epoch_guard'::regnamespace, 'USAGE')
        UNION ALL
        SELECT format('REVOKE %s ON %s FROM %s CASCADE', privilege, target, grantee)
        FROM epoch_guard.excess_privileges
        UNION ALL
        SELECT format('CREATE TRIGGER require_owner BEFORE INSERT OR UPDATE OR DELETE ON %s
            EXECUTE FUNCTION epoch_guard.require_owner()', oid::regclass) FROM pg_class c
        WHERE relnamespace = 'epoch_guard'::regnamespace AND relkind = 'r' AND NOT relrowsecurity
            AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgname = 'require_owner')
    LOOP
        EXECUTE command;
    END LOOP;
    PERFORM epoch_guard.grant_missing('PUBLIC', 'everyone');
END $procedure$;

CREATE OR REPLACE FUNCTION epoch_guard.standing(payload jsonb, config epoch_guard.config, cutoff bigint)
 RETURNS text
 LANGUAGE plpgsql
AS $function$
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
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.start_id()
 RETURNS bigint
 LANGUAGE plpgsql
 STABLE
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
BEGIN
    RETURN hashtextextended(
        encode(timestamptz_send(pg_postmaster_start_time()), 'hex'), epoch_guard.copy_id());
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.store_fence(fence epoch_guard.fence)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
BEGIN
    UPDATE epoch_guard.fence f SET admitted_by = fence.admitted_by, admitted_in = epoch_guard.now_ms(),
        revision = fence.revision, intents = fence.intents, verified_under = fence.verified_under,
        verified_until = fence.verified_until, verified = fence.verified, incarnation = fence.incarnation,
        epoch = fence.epoch, raised_at = fence.raised_at, origin = fence.origin, holder = fence.holder
    WHERE f.scope = fence.scope;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.sweep_batch(target text, page bigint, config epoch_guard.config)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
DECLARE
    expired CONSTANT timestamptz := epoch_guard.ago(config.intent_age);
    now_ms CONSTANT bigint := epoch_guard.agreed_now_ms();
BEGIN
    CASE target
    WHEN 'intent' THEN DELETE FROM epoch_guard.intent WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM epoch_guard.intent
        WHERE epoch_guard.is_in_batch(ctid, page) AND recorded_at <= expired FOR UPDATE SKIP LOCKED));
    WHEN 'guess' THEN DELETE FROM epoch_guard.guess WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM epoch_guard.guess g WHERE epoch_guard.is_in_batch(ctid, page) AND used_at <= expired
            AND (epoch_guard.live_intent(scope, intent)).intent IS NULL
            AND (SELECT true FROM epoch_guard.call c WHERE c.scope = g.scope AND c.resolved IS NULL
                AND (c.intent = g.intent OR g.intent IS NULL) LIMIT 1) IS NULL FOR UPDATE SKIP LOCKED));
    WHEN 'guessed_headers' THEN DELETE FROM epoch_guard.guessed_headers WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM epoch_guard.guessed_headers WHERE epoch_guard.is_in_batch(ctid, page)
            AND used_at <= expired AND (epoch_guard.live_intent(scope, latest)).intent IS NULL
            AND NOT epoch_guard.has_open_call(scope, latest) FOR UPDATE SKIP LOCKED));
    WHEN 'failure' THEN DELETE FROM epoch_guard.failure WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM epoch_guard.failure WHERE epoch_guard.is_in_batch(ctid, page)
            AND used_at <= expired AND (epoch_guard.live_intent(scope, intent)).intent IS NULL
            AND NOT epoch_guard.has_open_call(scope, intent) FOR UPDATE SKIP LOCKED));
    WHEN 'call' THEN DELETE FROM epoch_guard.call WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM epoch_guard.call c WHERE epoch_guard.is_in_batch(ctid, page)
            AND epoch_guard.to_ms(resolved_at) <= now_ms - (SELECT after_ms FROM epoch_guard.rule_for(c.scope))
        FOR UPDATE SKIP LOCKED));
    WHEN 'fence' THEN PERFORM epoch_guard.sweep_fences(page, config);
    END CASE;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.take_fence(first epoch_guard.fence, OUT fence epoch_guard.fence, OUT inserted boolean)
 RETURNS record
 LANGUAGE plpgsql
AS $function$
DECLARE
    place text;
BEGIN
    LOOP
        INSERT INTO epoch_guard.fence SELECT (first).* ON CONFLICT DO NOTHING
        RETURNING set_config('epochd.new_fence', ctid::text, true) INTO place;
        inserted := FOUND;
        fence := first;
        EXIT WHEN inserted;
        SELECT * INTO fence FROM epoch_guard.fence f WHERE f.scope = first.scope FOR UPDATE;
        EXIT WHEN FOUND;
    END LOOP;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.timeline()
 RETURNS text
 LANGUAGE plpgsql
AS $function$
BEGIN
    RETURN left(pg_walfile_name(pg_current_wal_lsn()), 8);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.timeline_if_known()
 RETURNS text
 LANGUAGE plpgsql
AS $function$
BEGIN
    RETURN epoch_guard.timeline();
EXCEPTION WHEN OTHERS THEN
    RETURN NULL;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.try_admit(certificate text, scope text, intent text, payload text, expected_revision bigint, payload_sha256 bytea)
 RETURNS record
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
AS $function$
BEGIN
    RETURN epoch_guard.admit_write(
        certificate, scope, intent, payload, expected_revision, payload_sha256, at_once => false);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.try_advance(certificate text, scope text, OUT raised boolean, OUT incarnation uuid, OUT epoch bigint)
 RETURNS record
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET enable_seqscan TO 'off'
AS $function$
BEGIN
    SELECT l.raised, (l.fence).incarnation, (l.fence).epoch INTO raised, incarnation, epoch
    FROM epoch_guard.lock_fence(
        certificate, scope, 'barrier', epoch_guard.pinned_config(), NULL, NULL, at_once => false) l;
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
    asked CONSTANT text := call ->> 'intent';
    intent text := epoch_guard.by_headers(scope, call) ->> 'intent';
    recorded bytea := CASE WHEN NOT is_guessed THEN (epoch_guard.live_intent(scope, intent)).payload_sha256 END;
    locked record;
    number bigint;
    begun jsonb;
BEGIN
    IF (encode(recorded, 'hex') IN (call ->> 'payload_sha256', call ->> 'addressed')) IS NOT TRUE THEN
        recorded := '';
    END IF;
    SELECT * INTO locked FROM epoch_guard.lock_fence(
        certificate, scope, 'write', epoch_guard.pinned_config(), intent, recorded, at_once => false);
    IF locked.raised IS NULL THEN
        RETURN NULL;
    END IF;
    call := epoch_guard.by_headers(scope, call);
    intent := call ->> 'intent';
    IF is_guessed THEN
        SELECT o.number, o.intent INTO number, intent FROM epoch_guard.occurrence(locked.fence, call) o;
    END IF;
    begun := epoch_guard.decide_call(locked.fence, locked.raised, call, intent);
    IF begun = '"in_flight"' OR begun ? 'replay' THEN
        PERFORM epoch_guard.record_order(locked.fence, call, number, begun = '"in_flight"');
        PERFORM epoch_guard.record_headers(scope, asked, intent, call);
    END IF;
    IF epoch_guard.is_sweep_due() THEN
        PERFORM epoch_guard.request_commit_work();
    END IF;
    IF is_guessed OR call ? 'replays_failures' THEN
        RETURN jsonb_build_object('begun', begun, 'intent', intent, 'round', epoch_guard.use_round(scope, intent));
    END IF;
    RETURN begun;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.verify(parts epoch_guard.part[], payload jsonb, config epoch_guard.config)
 RETURNS epoch_guard.claims
 LANGUAGE plpgsql
AS $function$
DECLARE
    trusted CONSTANT uuid := config.bundle ->> 'incarnation';
    claims epoch_guard.claims;
BEGIN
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
END $function$;

SET LOCAL check_function_bodies = DEFAULT;
-- End of the generated part.

CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON epoch_guard.commit_request
    INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION epoch_guard.at_commit();
ALTER TABLE epoch_guard.commit_request ENABLE ALWAYS TRIGGER at_commit;
CREATE CONSTRAINT TRIGGER close_batch AFTER INSERT ON epoch_guard.open_batch
    INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION epoch_guard.close_batch();
ALTER TABLE epoch_guard.open_batch ENABLE ALWAYS TRIGGER close_batch;
DO $$ BEGIN PERFORM epoch_guard.note_tables(); PERFORM epoch_guard.note_names(); END $$;

CALL epoch_guard.set_privileges();
COMMIT;
