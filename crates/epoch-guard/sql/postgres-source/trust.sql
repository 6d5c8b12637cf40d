-- Which keys the guard trusts: the pin, trust bundles and the root's statements.
--
-- Invariant: only the owner sets the pin, which is a cluster's id and public root key. The guard
-- adopts a bundle only if it is newer than the trusted one, and its signatures lead back to the
-- pin. Writers deliver the bundles, so without this a writer could add its own key, or bring back a
-- retired one.
--
-- Invariant: the owner may list further pins, for root keys that will replace the one in use. A bundle
-- under a later pin replaces any bundle under an earlier one, and the earlier pins are then dropped.
-- Ranks are not compared across pins, because the thief of an old root key could have signed any rank.
--
-- The database fetches no bundles itself. It trusts a retired key until someone imports a newer bundle,
-- or until the trusted bundle expires.

-- The root keys that may follow `config.root`, in order. Every change also raises `config.generation`.
CREATE TABLE epoch_guard.next_root (place integer PRIMARY KEY, root bytea NOT NULL);

-- The root keys that were dropped. Only `replace` brings one back, so that pins in the wrong order cannot
-- make a stolen key the next one.
CREATE TABLE epoch_guard.former_root (root bytea PRIMARY KEY);

-- Stores the root keys that follow `roots[1]`, and records those of `before` that are gone.
CREATE FUNCTION epoch_guard.store_roots(before bytea[], roots bytea[]) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO epoch_guard.former_root SELECT unnest(before) ON CONFLICT DO NOTHING;
    DELETE FROM epoch_guard.former_root WHERE root = ANY (roots);
    DELETE FROM epoch_guard.next_root WHERE place IS NOT NULL;
    INSERT INTO epoch_guard.next_root
    SELECT place, root FROM unnest(roots[2:]) WITH ORDINALITY listed (root, place);
END $$;

-- Returns the root keys that may follow the one in use, oldest first.
CREATE FUNCTION epoch_guard.next_roots() RETURNS bytea[] LANGUAGE sql STABLE AS $$
    SELECT ARRAY(SELECT root FROM epoch_guard.next_root ORDER BY place)
$$;

-- Parses pins that are separated by commas or white space.
CREATE FUNCTION epoch_guard.read_pins(pins text, OUT cluster uuid, OUT roots bytea[])
LANGUAGE plpgsql AS $$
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
END $$;

-- Sets which cluster the guard trusts, by one pin or by a list, oldest first. The stored list only moves
-- forward: it then begins at the first given pin that it has, and gains the given pins after that one.
-- So a forgotten script neither brings back an old key nor drops the next one.
--
-- With `replace`, the given pins replace the stored ones, and may be of another cluster. If the pin in use
-- changes, the fences stay, and the bundle, statement and keys go. After a schema-only dump, this first
-- restores the rows.
CREATE FUNCTION epoch_guard.pin(pin text, replace boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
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
END $$;

-- Imports a chain {"bundles": [...], "statements": [...]}, listed oldest first, and adopts its newest
-- bundle. The import is atomic. Returns whether anything changed. Writers may call this, because only
-- signatures that lead back to a pin are accepted.
CREATE FUNCTION epoch_guard.import_bundles(chain jsonb) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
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
            -- If the chain begins under a later pin, verify it as a guard without a bundle would.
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
        -- A concurrent import has changed `config`, so start again.
        RETURN epoch_guard.import_bundles(chain);
    END IF;
    -- Every other import now waits for this transaction, and the old keys stay trusted. So do not let it
    -- stall for ever. The limit is half of the time after which a new key signs by default.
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
END $$;

-- Parses a bundle's payload, and refuses it unless it is from the pinned cluster. Its signatures are
-- not verified here.
CREATE FUNCTION epoch_guard.read_bundle(payload text, config epoch_guard.config) RETURNS jsonb
LANGUAGE plpgsql AS $$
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
END $$;

-- Refuses `bundle` unless it may follow `trusted`. It must be newer and signed by the root key, or be
-- the very next bundle and signed by a majority of the nodes.
CREATE FUNCTION epoch_guard.verify_successor(
    parts epoch_guard.part[], bundle jsonb, trusted jsonb, root bytea
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    next_step CONSTANT text := 'import the whole chain, as `epochctl key bundle` prints it';
    by_root CONSTANT boolean := epoch_guard.key_id(root) IN (SELECT kid FROM unnest(parts));
    keys CONSTANT jsonb := epoch_guard.keys_of(trusted);
    nodes bigint;
BEGIN
    PERFORM epoch_guard.demand(
        epoch_guard.rank_of(bundle) > epoch_guard.rank_of(trusted) AND (by_root
            OR bundle -> 'incarnation' = trusted -> 'incarnation'
            AND (bundle -> 'sequence')::bigint = (trusted -> 'sequence')::bigint + 1),
        'chain', format('bundle %s does not follow the trusted one', bundle -> 'sequence'),
        next_step);
    -- Precompute the signing keys' combs, because in a long chain a node's key signs many bundles.
    PERFORM epoch_guard.store_comb(epoch_guard.as_32_bytes(keys -> kid -> 'x')) FROM unnest(parts);
    nodes := epoch_guard.verify_parts(parts, keys || epoch_guard.root_keys(root));
    IF by_root THEN
        RETURN;
    END IF;
    PERFORM epoch_guard.demand(
        nodes * 2 > (SELECT count(DISTINCT key -> 'node')
            FROM jsonb_array_elements(trusted -> 'keys') key),
        'chain', format('bundle %s is not signed by a majority of nodes', bundle -> 'sequence'),
        next_step);
    PERFORM epoch_guard.demand(
        (bundle -> 'lifetime', bundle -> 'max_age') = (trusted -> 'lifetime', trusted -> 'max_age')
            AND bundle -> 'iat' >= trusted -> 'iat'
            AND (bundle -> 'exp')::bigint
                = (bundle -> 'iat')::bigint + (bundle -> 'lifetime')::bigint,
        'chain', format('bundle %s changes terms that only the root may', bundle -> 'sequence'),
        'have the operator check the nodes'' keys');
END $$;

-- Returns a key that sorts bundles by incarnation, then by sequence. NULL sorts below every bundle.
CREATE FUNCTION epoch_guard.rank_of(bundle jsonb) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(
        uuid_send((bundle ->> 'incarnation')::uuid) || int8send((bundle -> 'sequence')::bigint), '')
$$;

-- Verifies and returns this statement if it is a valid max_future statement that is newer than the
-- stored one. Otherwise returns the stored one. Statements of other kinds concern only the cluster.
CREATE FUNCTION epoch_guard.later_statement(signed_text text, config epoch_guard.config)
RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    parts epoch_guard.part[] := epoch_guard.parts_of(signed_text, 'epoch-statement+jwt');
    statement jsonb := epoch_guard.decode_object(parts[1].payload);
BEGIN
    IF (statement #> '{statement,kind}' = '"max_future"'
        AND epoch_guard.as_time(statement -> 'exp') > clock_timestamp()
        AND epoch_guard.as_time(statement -> 'iat') <= clock_timestamp() + config.skew
        AND (config.statement IS NULL OR (statement -> 'iat', statement ->> 'jti' COLLATE "C")
            > (config.statement -> 'iat', config.statement ->> 'jti'))
    ) IS NOT TRUE THEN
        RETURN config.statement;
    END IF;
    PERFORM epoch_guard.verify_parts(parts, epoch_guard.root_keys(config.root));
    PERFORM epoch_guard.demand(
        statement -> 'iss' = to_jsonb('epochd:' || config.cluster)
            AND epoch_guard.has_only(statement, 'iss', 'iat', 'exp', 'jti', 'statement')
            AND epoch_guard.has_only(statement -> 'statement', 'kind', 'seconds')
            AND epoch_guard.as_integer(statement #> '{statement,seconds}') <= 366 * 86400,
        'malformed', 'the statement is malformed, or for another cluster');
    RETURN statement;
END $$;

-- Returns a bundle's keys by key id, in the form that verify_parts() takes.
CREATE FUNCTION epoch_guard.keys_of(bundle jsonb) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT coalesce(
        jsonb_object_agg(epoch_guard.key_id(epoch_guard.as_32_bytes(key -> 'x')), key), '{}')
    FROM jsonb_array_elements(bundle -> 'keys') key
$$;

-- Returns only the root key, in the form that verify_parts() takes.
CREATE FUNCTION epoch_guard.root_keys(root bytea) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT jsonb_build_object(
        epoch_guard.key_id(root), jsonb_build_object('x', epoch_guard.to_base64url(root)))
$$;

-- Whether a client should call import_bundles() before it presents this certificate.
--
-- A client that cannot get an answer to a challenge fetches a fresh certificate whenever this function
-- returns true. So the function also returns true if the cutoff is in the past, and a certificate issued
-- now would pass.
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
    -- Ignore a cutoff that is in the future. Also ignore a cutoff that is more than a day old, because
    -- every certificate in use was issued after it.
    IF cutoff NOT BETWEEN now - 86400000 AND now THEN
        RETURN false;
    END IF;
    payload := epoch_guard.unverified(certificate);
    IF (epoch_guard.issued_ms(payload) <= cutoff) IS NOT TRUE THEN
        RETURN false;
    END IF;
    RETURN epoch_guard.standing(payload, config, cutoff) = 'unproven';
END $$;

-- Whether the bundle is missing, has expired, or lacks a key that the certificate names. This is
-- only advice: it verifies nothing.
CREATE FUNCTION epoch_guard.lacks_keys(certificate text) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    config epoch_guard.config;
    compact text;
    header bytea;
    incarnation text;
BEGIN
    SELECT * INTO config FROM epoch_guard.config c WHERE c.single;
    IF (epoch_guard.as_time(config.bundle -> 'exp') > clock_timestamp()) IS NOT TRUE THEN
        RETURN true;
    END IF;
    FOREACH compact IN ARRAY coalesce(string_to_array(left(certificate, 9 * 8193), ','), '{}') LOOP
        header := epoch_guard.from_base64url(split_part(compact, '.', 1));
        IF NOT config.keys ? substring(encode(header, 'escape') FROM '"kid":"([^"]*)"') THEN
            -- Return false for a certificate from before a restore of the cluster, because no import
            -- can make it valid.
            incarnation := substring(
                encode(epoch_guard.from_base64url(split_part(compact, '.', 2)), 'escape')
                FROM '"incarnation":"([^"]*)"');
            RETURN (incarnation COLLATE "C" < config.bundle ->> 'incarnation') IS NOT TRUE;
        END IF;
    END LOOP;
    RETURN false;
END $$;
