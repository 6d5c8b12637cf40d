-- Step 21: a list of pins, so that the root key can be replaced.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (21, false);

CREATE TABLE epoch_guard.next_root (place integer PRIMARY KEY, root bytea NOT NULL);
CREATE TABLE epoch_guard.former_root (root bytea PRIMARY KEY);

-- Generated from ../postgres-source, which has the comments. Edit only above or below.
SET LOCAL check_function_bodies = off;

CREATE OR REPLACE FUNCTION epoch_guard.import_bundles(chain jsonb)
 RETURNS boolean
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    old epoch_guard.config := epoch_guard.pinned_config();
    new epoch_guard.config := old;
    signed_text text;
    parts epoch_guard.part[];
    offered jsonb;
    named_root bytea;
    roots bytea[];
BEGIN
    IF jsonb_typeof(chain -> 'bundles') IS DISTINCT FROM 'array'
        OR jsonb_typeof(chain -> 'statements') <> 'array' THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'chain',
            'the chain is not a JSON object with a list "bundles"',
            'give it as `epochctl key bundle` prints it');
    END IF;
    FOR signed_text IN SELECT jsonb_array_elements_text(chain -> 'bundles') LOOP
        parts := epoch_guard.parts_of(signed_text, 'epoch-bundle+jwt');
        IF offered IS NULL THEN
            named_root := epoch_guard.as_32_bytes(epoch_guard.decode_object(parts[1].payload) -> 'root');
            IF named_root = ANY (epoch_guard.next_roots()) THEN
                new.root := named_root;
                new.bundle := NULL;
                new.statement := NULL;
            END IF;
        END IF;
        offered := epoch_guard.read_bundle(parts[1].payload, new);
        IF new.bundle IS DISTINCT FROM old.bundle
            OR epoch_guard.rank_of(offered) > epoch_guard.rank_of(old.bundle) THEN
            PERFORM epoch_guard.verify_successor(parts, offered, new.bundle, new.root);
            new.bundle := offered;
        ELSE
            PERFORM epoch_guard.demand(
                epoch_guard.rank_of(offered) < epoch_guard.rank_of(old.bundle)
                    OR offered = old.bundle,
                'fork', format('bundle %s differs from the trusted one', offered -> 'sequence'),
                'have the operator check where the bundles came from');
        END IF;
    END LOOP;
    PERFORM epoch_guard.demand(offered IS NULL OR offered = new.bundle, 'rollback',
        format('bundle %s is older than the trusted one', offered -> 'sequence'),
        'fetch the chain again, from the current cluster');
    FOR signed_text IN SELECT jsonb_array_elements_text(chain -> 'statements') LOOP
        new.statement := epoch_guard.later_statement(signed_text, new);
    END LOOP;
    IF (new.bundle, new.statement) IS NOT DISTINCT FROM (old.bundle, old.statement) THEN
        RETURN false;
    END IF;

    new.keys := epoch_guard.keys_of(new.bundle);
    UPDATE epoch_guard.config SET generation = generation + 1, root = new.root, bundle = new.bundle,
        statement = new.statement, keys = new.keys WHERE generation = old.generation;
    IF NOT FOUND THEN
        RETURN epoch_guard.import_bundles(chain);
    END IF;
    IF current_setting('idle_in_transaction_session_timeout')::interval NOT BETWEEN '1 ms' AND '5 min' THEN
        PERFORM set_config('idle_in_transaction_session_timeout', '5min', true);
    END IF;
    IF new.root <> old.root THEN
        roots := old.root || epoch_guard.next_roots();
        PERFORM epoch_guard.store_roots(roots, roots[array_position(roots, new.root):]);
    END IF;
    PERFORM epoch_guard.store_comb(epoch_guard.as_32_bytes(value -> 'x')) FROM jsonb_each(new.keys);
    DELETE FROM epoch_guard.comb_entry WHERE public_key <> ALL (epoch_guard.negated_base()
        || ARRAY(SELECT epoch_guard.as_32_bytes(value -> 'x') FROM jsonb_each(new.keys)));
    RETURN true;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.next_roots()
 RETURNS bytea[]
 LANGUAGE sql
 STABLE
AS $function$
    SELECT ARRAY(SELECT root FROM epoch_guard.next_root ORDER BY place)
$function$;

CREATE OR REPLACE FUNCTION epoch_guard.pin(pin text, replace boolean DEFAULT false)
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    config epoch_guard.config;
    new_cluster uuid;
    given bytea[];
    stored bytea[] := '{}';
    shared bytea;
    roots bytea[];
BEGIN
    CALL epoch_guard.refill();
    SELECT * INTO new_cluster, given FROM epoch_guard.read_pins(pin);
    SELECT * INTO config FROM epoch_guard.config FOR UPDATE;
    IF config.cluster = new_cluster THEN
        stored := config.root || epoch_guard.next_roots();
    END IF;
    IF replace OR config.root IS NULL THEN
        roots := given[coalesce(array_position(given, stored[1]), 1):];
    ELSIF given && stored THEN
        shared := (SELECT root FROM unnest(given) WITH ORDINALITY listed (root, place)
            WHERE root = ANY (stored) ORDER BY place LIMIT 1);
        roots := stored[array_position(stored, shared):] || ARRAY(
            SELECT root
            FROM unnest(given[array_position(given, shared):]) WITH ORDINALITY listed (root, place)
            WHERE root <> ALL (stored) ORDER BY place);
        IF EXISTS (SELECT FROM epoch_guard.former_root WHERE root = ANY (roots)) THEN
            PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'other_pin',
                'a pin that the guard has dropped is listed after a newer one',
                'list the pins oldest first; only `--replace-pin` brings a dropped pin back');
        END IF;
    ELSE
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'other_pin',
            format('the guard has another pin, of the cluster %s', config.cluster),
            'check the pin; to replace it, run `epochctl guard install --pin PIN --replace-pin`');
    END IF;
    IF roots = stored THEN
        RETURN;
    ELSIF roots[1] = stored[1] THEN
        UPDATE epoch_guard.config SET generation = generation + 1 WHERE single;
    ELSE
        UPDATE epoch_guard.config SET generation = generation + 1, cluster = new_cluster,
            root = roots[1], bundle = NULL, statement = NULL, keys = '{}' WHERE single;
    END IF;
    PERFORM epoch_guard.store_roots(stored, roots);
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.read_bundle(payload text, config epoch_guard.config)
 RETURNS jsonb
 LANGUAGE plpgsql
AS $function$
DECLARE
    bundle jsonb := epoch_guard.decode_object(payload);
BEGIN
    PERFORM epoch_guard.demand(
        bundle -> 'iss' = to_jsonb('epochd:' || config.cluster)
            AND epoch_guard.as_32_bytes(bundle -> 'root') = config.root,
        'other_pin', format('the bundle is not from the pinned cluster %s, or has another root key',
            config.cluster),
        'check the endpoints, and compare the pin with `epochctl key pin`: a new pin works only '
            || 'after `epochctl key submit`; if the cluster was created anew or has a new root key, '
            || 'have the guard''s owner run `epochctl guard install --pin NEW_PIN --replace-pin`');
    PERFORM epoch_guard.demand(
        epoch_guard.has_only(bundle, 'iss', 'incarnation', 'sequence', 'root', 'iat', 'exp',
            'lifetime', 'max_age', 'keys')
        AND epoch_guard.as_uuid(bundle -> 'incarnation') IS NOT NULL
        AND epoch_guard.as_integer(bundle -> 'sequence') >= 1
        AND epoch_guard.as_integer(bundle -> 'iat') < epoch_guard.as_integer(bundle -> 'exp')
        AND epoch_guard.as_integer(bundle -> 'max_age')
            < epoch_guard.as_integer(bundle -> 'lifetime')
        AND jsonb_typeof(bundle -> 'keys') = 'array',
        'malformed', 'the bundle has a member that is missing, malformed or unknown');
    PERFORM epoch_guard.demand((
        SELECT count(*) BETWEEN 1 AND 32 AND count(DISTINCT key -> 'node') <= 9
            AND count(*) = count(DISTINCT key -> 'x') FILTER (
                WHERE epoch_guard.has_only(key, 'node', 'x', 'since')
                    AND epoch_guard.as_integer(key -> 'node') >= 1
                    AND epoch_guard.as_integer(key -> 'since') >= 0
                    AND epoch_guard.as_32_bytes(key -> 'x') <> config.root)
        FROM jsonb_array_elements(bundle -> 'keys') key
    ), 'malformed', 'the bundle must have 1 to 32 different keys of at most 9 nodes');
    RETURN bundle;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.read_pins(pins text, OUT cluster uuid, OUT roots bytea[])
 RETURNS record
 LANGUAGE plpgsql
AS $function$
DECLARE
    items CONSTANT text[] :=
        array_remove(regexp_split_to_array(epoch_guard.trimmed(pins), '[,[:space:]]+'), '');
BEGIN
    cluster := epoch_guard.as_uuid(to_jsonb(split_part(items[1], ':', 2)));
    roots := ARRAY(
        SELECT epoch_guard.as_32_bytes(to_jsonb(root))
        FROM unnest(items) WITH ORDINALITY listed (item, place), split_part(item, ':', 3) root
        WHERE item = 'epochd-root:' || cluster || ':' || root ORDER BY place);
    IF (cardinality(items) BETWEEN 1 AND 64
        AND cardinality(items) = (SELECT count(DISTINCT root) FROM unnest(roots) root)
    ) IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'pin',
            'the pin is not of the form epochd-root:<cluster id>:<root key>, '
                || 'nor a list of up to 64 different pins of one cluster',
            'take it from `epochctl key pin`');
    END IF;
END $function$;

CREATE OR REPLACE PROCEDURE epoch_guard.refill()
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $procedure$
BEGIN
    IF NOT EXISTS (SELECT FROM epoch_guard.migration) THEN
        INSERT INTO epoch_guard.migration SELECT step, step <= 6 FROM generate_series(1, 21) step;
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
            format('present once the certificate from `epochctl certify SCOPE --session ID --epoch %s --audience %s` '
                || '(beside the grant''s own audience), or retry with one issued after %s, which '
                || '`epochctl run` puts into EPOCH_CERT_FILE; if the cluster gives none, stop '
                || 'and save your work', claims.epoch, epoch_guard.challenge_for(cutoff),
                to_timestamp(epoch_guard.scope_cutoff(claims.scope, epoch_guard.pinned_config()) / 1000 + 1)),
            facts || jsonb_build_object('challenge', epoch_guard.challenge_for(cutoff)));
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION epoch_guard.status()
 RETURNS jsonb
 LANGUAGE sql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
    SELECT jsonb_build_object(
        'version', (SELECT max(version) FROM epoch_guard.migration),
        'pin', 'epochd-root:' || cluster || ':' || epoch_guard.to_base64url(root),
        'next_pins', ARRAY(
            SELECT 'epochd-root:' || cluster || ':' || epoch_guard.to_base64url(next.root)
            FROM epoch_guard.next_root next ORDER BY place),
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

CREATE OR REPLACE FUNCTION epoch_guard.store_roots(before bytea[], roots bytea[])
 RETURNS void
 LANGUAGE plpgsql
AS $function$
BEGIN
    INSERT INTO epoch_guard.former_root SELECT unnest(before) ON CONFLICT DO NOTHING;
    DELETE FROM epoch_guard.former_root WHERE root = ANY (roots);
    DELETE FROM epoch_guard.next_root WHERE place IS NOT NULL;
    INSERT INTO epoch_guard.next_root
    SELECT place, root FROM unnest(roots[2:]) WITH ORDINALITY listed (root, place);
END $function$;

SET LOCAL check_function_bodies = DEFAULT;
-- End of the generated part.

CALL epoch_guard.set_privileges();
COMMIT;
