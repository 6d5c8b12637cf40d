-- Step 22: a gateway's call is replayed only under a name, never under a hash of its request.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (22, false);

CREATE OR REPLACE VIEW epoch_guard.swept_tables AS
    SELECT t.position, t.target, t.relation, epoch_guard.duration_ms(t.age) AS age_ms
    FROM epoch_guard.config, (SELECT min(after) AS after FROM epoch_guard.forget_rule) shortest, LATERAL (VALUES
        (1, 'intent', 'epoch_guard.intent'::regclass, intent_age),
        (2, 'failure', 'epoch_guard.failure'::regclass, intent_age),
        (3, 'call', 'epoch_guard.call'::regclass, after),
        (4, 'fence', 'epoch_guard.fence'::regclass, after)
    ) t (position, target, relation, age) WHERE t.age IS NOT NULL;

-- A call that has begun before this step may still reach these.
DO $$
DECLARE
    object text;
BEGIN
    FOR object IN
        SELECT 'FUNCTION epoch_guard.' || unnest(
            '{by_headers, last_writer, occurrence, occurrence_id, record_headers, record_order}'::text[])
        UNION ALL SELECT 'TABLE epoch_guard.' || unnest('{call_order, guess, guessed_headers}'::text[])
    LOOP
        EXECUTE format('COMMENT ON %s IS %L', object, 'Retired: only a call from before an upgrade uses this.');
    END LOOP;
END $$;

-- Generated from ../postgres-source, which has the comments. Edit only above or below.
SET LOCAL check_function_bodies = off;

CREATE OR REPLACE FUNCTION epoch_guard.delete_scopes(scopes text[], trusted uuid)
 RETURNS void
 LANGUAGE plpgsql
AS $function$
BEGIN
    WITH deleted AS (
        DELETE FROM epoch_guard.fence f WHERE f.scope = ANY (scopes)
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

    DELETE FROM epoch_guard.proof WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM epoch_guard.proof WHERE scope = ANY (scopes) FOR UPDATE SKIP LOCKED));
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.fail_intent(scope text, intent text, outcome bytea, may_have_acted boolean)
 RETURNS void
 LANGUAGE plpgsql
AS $function$BEGIN END$function$;

CREATE OR REPLACE PROCEDURE epoch_guard.refill()
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $procedure$
BEGIN
    IF NOT EXISTS (SELECT FROM epoch_guard.migration) THEN
        INSERT INTO epoch_guard.migration SELECT step, step <= 6 FROM generate_series(1, 22) step;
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
    LOCK epoch_guard.intent, epoch_guard.call, epoch_guard.fence, epoch_guard.proof, epoch_guard.failure
        IN ROW EXCLUSIVE MODE NOWAIT;
    FOR swept IN SELECT * FROM epoch_guard.swept_tables ORDER BY position LOOP
        next_ms := least(next_ms, epoch_guard.continue_pass(swept));
    END LOOP;
    RETURN setval('epoch_guard.next_sweep_ms', next_ms) = 0;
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
    intent CONSTANT text := call ->> 'intent';
    recorded bytea := (epoch_guard.live_intent(scope, intent)).payload_sha256;
    locked record;
    begun jsonb;
BEGIN
    IF call ->> 'stem' IS NOT NULL THEN
        RETURN epoch_guard.call_refused('INVALID_ARGUMENT', 'the route takes its intent from {digest} '
            || '(upgrade step "Remove {digest} from routes" in the changelog of 0.3.0)');
    END IF;
    IF (encode(recorded, 'hex') IN (call ->> 'payload_sha256', call ->> 'addressed')) IS NOT TRUE THEN
        recorded := '';
    END IF;
    SELECT * INTO locked FROM epoch_guard.lock_fence(
        certificate, scope, 'write', epoch_guard.pinned_config(), intent, recorded, at_once => false);
    IF locked.raised IS NULL THEN
        RETURN NULL;
    END IF;
    begun := epoch_guard.decide_call(locked.fence, locked.raised, call, intent);
    IF epoch_guard.is_sweep_due() THEN
        PERFORM epoch_guard.request_commit_work();
    END IF;
    IF call ? 'replays_failures' THEN
        RETURN jsonb_build_object('begun', begun, 'intent', intent, 'round', epoch_guard.use_round(scope, intent));
    END IF;
    RETURN begun;
END $function$;

SET LOCAL check_function_bodies = DEFAULT;
-- End of the generated part.

CALL epoch_guard.set_privileges();
COMMIT;
