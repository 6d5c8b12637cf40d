-- Step 3: signed texts, the pin and trust bundles. The checks are those of epoch-core.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (3, true);

-- Refuses a signed text unless `holds` is true. NULL is not true.
CREATE FUNCTION epoch_guard.demand(
    holds boolean, check_name text, message text,
    next_step text DEFAULT 'pass it on exactly as the cluster issued it', facts jsonb DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF holds IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('CERTIFICATE_INVALID', check_name, message, next_step, facts);
    END IF;
END $$;

-- Without the byte-order mark and white space that a file adds.
CREATE FUNCTION epoch_guard.trimmed(value text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT btrim(CASE WHEN substr(convert_to(value, 'UTF8'), 1, 3) = decode('efbbbf', 'hex')
        THEN convert_from(substr(convert_to(value, 'UTF8'), 4), 'UTF8') ELSE value END, E' \t\r\n')
$$;

CREATE FUNCTION epoch_guard.to_base64url(bytes bytea) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT translate(encode(bytes, 'base64'), E'+/=\n', '-_')
$$;

-- NULL unless the text is the one canonical spelling of its bytes.
CREATE FUNCTION epoch_guard.from_base64url(value text) RETURNS bytea
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    bytes bytea;
BEGIN
    IF value COLLATE "C" !~ '^[A-Za-z0-9_-]*$' OR length(value) % 4 = 1 THEN
        RETURN NULL;
    END IF;
    bytes := decode(translate(value, '-_', '+/') || repeat('=', -length(value) & 3), 'base64');
    RETURN CASE WHEN epoch_guard.to_base64url(bytes) = value THEN bytes END;
END $$;

-- The key's thumbprint (RFC 7638).
CREATE FUNCTION epoch_guard.key_id(key bytea) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT epoch_guard.to_base64url(sha256(convert_to(
        '{"crv":"Ed25519","kty":"OKP","x":"' || epoch_guard.to_base64url(key) || '"}', 'UTF8'
    )))
$$;

-- A cast to jsonb would keep the last of two equal keys, and read 1e3 as 1000. This refuses the
-- first, and turns every number but a plain integer into false, which no claim accepts.
CREATE FUNCTION epoch_guard.strict_json(value json, depth integer DEFAULT 1) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    result jsonb;
    twice boolean;
BEGIN
    CASE json_typeof(value)
    WHEN 'object' THEN
        PERFORM epoch_guard.demand(depth < 128, 'malformed', 'the JSON is nested too deeply');
        SELECT coalesce(jsonb_object_agg(m.key, epoch_guard.strict_json(m.value, depth + 1)), '{}'),
            count(*) <> count(DISTINCT m.key COLLATE "C")
        INTO result, twice FROM json_each(value) m;
        PERFORM epoch_guard.demand(NOT twice, 'malformed', 'the JSON has a key twice');
        RETURN result;
    WHEN 'array' THEN
        PERFORM epoch_guard.demand(depth < 128, 'malformed', 'the JSON is nested too deeply');
        RETURN (SELECT coalesce(jsonb_agg(epoch_guard.strict_json(item, depth + 1)), '[]')
            FROM json_array_elements(value) item);
    WHEN 'number' THEN
        RETURN CASE WHEN value::text ~ '^[0-9]{1,16}$' THEN value::jsonb ELSE 'false' END;
    ELSE
        RETURN value::jsonb;
    END CASE;
END $$;

-- The JSON object in a header or payload.
CREATE FUNCTION epoch_guard.decode_object(encoded text) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    object jsonb;
BEGIN
    BEGIN
        object := epoch_guard.strict_json(
            convert_from(epoch_guard.from_base64url(encoded), 'UTF8')::json);
    EXCEPTION
        WHEN untranslatable_character THEN
            PERFORM epoch_guard.demand(false, 'encoding',
                'a name in it cannot be stored in the encoding ' || getdatabaseencoding(),
                'use a database in UTF8, or other names for the scope and the holder');
        WHEN data_exception OR case_not_found OR statement_too_complex THEN
            object := NULL;
    END;
    PERFORM epoch_guard.demand(jsonb_typeof(object) = 'object', 'malformed',
        'the header or payload is not a JSON object in base64url');
    RETURN object;
END $$;

-- Readers of a member. Each gives NULL if it has another type or is out of range.
CREATE FUNCTION epoch_guard.as_text(value jsonb) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE jsonb_typeof(value) WHEN 'string' THEN value #>> '{}' END
$$;

CREATE FUNCTION epoch_guard.as_integer(value jsonb, bits integer DEFAULT 53) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN value::text ~ '^[0-9]{1,16}$' THEN
        CASE WHEN value::bigint < 1::bigint << bits THEN value::bigint END END
$$;

CREATE FUNCTION epoch_guard.as_uuid(value jsonb) RETURNS uuid LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN value::text COLLATE "C" ~ '^"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"$'
        THEN (value #>> '{}')::uuid END
$$;

CREATE FUNCTION epoch_guard.as_32_bytes(value jsonb) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN length(epoch_guard.as_text(value)) = 43
        THEN epoch_guard.from_base64url(value #>> '{}') END
$$;

CREATE FUNCTION epoch_guard.has_only(object jsonb, VARIADIC members text[]) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN CASE jsonb_typeof(object) WHEN 'object' THEN object - members = '{}' ELSE false END;
END $$;

-- Seconds since 1970. A date beyond the year 5000 is as good as that.
CREATE FUNCTION epoch_guard.as_time(value jsonb) RETURNS timestamptz LANGUAGE sql IMMUTABLE AS $$
    SELECT to_timestamp(CASE WHEN epoch_guard.as_integer(value) > 1e11 THEN 1e11
        ELSE epoch_guard.as_integer(value) END)
$$;

-- One key's compact JWS.
CREATE TYPE epoch_guard.part AS (kid text, signed bytea, payload text, signature bytea);

-- Splits a signed text: up to 9 compact JWSs over one payload, with commas between them.
CREATE FUNCTION epoch_guard.parts_of(signed_text text, typ text) RETURNS epoch_guard.part[]
LANGUAGE plpgsql AS $$
DECLARE
    parts epoch_guard.part[] := '{}';
    compact text;
    pieces text[];
    header jsonb;
    kids text[] := '{}';
BEGIN
    PERFORM epoch_guard.demand(octet_length(signed_text) BETWEEN 1 AND 9 * 8193, 'malformed',
        format('the signed text has %s bytes', coalesce(octet_length(signed_text), 0)));
    FOREACH compact IN ARRAY string_to_array(signed_text, ',') LOOP
        pieces := string_to_array(compact, '.');
        PERFORM epoch_guard.demand(
            cardinality(pieces) = 3 AND octet_length(compact) <= 8192 AND cardinality(parts) < 9,
            'malformed', 'the text is not 1 to 9 JWTs of at most 8,192 bytes each');
        PERFORM epoch_guard.demand(pieces[2] = coalesce(parts[1].payload, pieces[2]),
            'malformed', 'the signatures are over different payloads');
        header := epoch_guard.decode_object(pieces[1]);
        PERFORM epoch_guard.demand(
            header - 'kid' = jsonb_build_object('alg', 'EdDSA', 'typ', typ)
                AND epoch_guard.as_32_bytes(header -> 'kid') IS NOT NULL,
            'header', format('the header must have alg EdDSA, typ %s, a kid and no more', typ));
        PERFORM epoch_guard.demand(header ->> 'kid' <> ALL (kids),
            'malformed', 'one key has signed twice');
        kids := kids || (header ->> 'kid');
        parts := parts || ROW(
            header ->> 'kid', convert_to(pieces[1] || '.' || pieces[2], 'UTF8'), pieces[2],
            coalesce(epoch_guard.from_base64url(pieces[3]), '')
        )::epoch_guard.part;
    END LOOP;
    RETURN parts;
END $$;

-- Verifies every part against `keys` ({kid: {x, node}}). Returns how many nodes have signed.
CREATE FUNCTION epoch_guard.verify_parts(parts epoch_guard.part[], keys jsonb) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    part epoch_guard.part;
BEGIN
    FOREACH part IN ARRAY parts LOOP
        PERFORM epoch_guard.demand(keys ? part.kid, 'unknown_key',
            format('the key %s is not in the trust bundle', part.kid),
            'check that it is this cluster''s; import its bundles with `epochctl guard install`',
            '{"needs_bundles": true}');
        PERFORM epoch_guard.demand(
            epoch_guard.ed25519_verify(
                epoch_guard.as_32_bytes(keys -> part.kid -> 'x'), part.signed, part.signature),
            'signature', format('the signature by the key %s does not verify', part.kid));
    END LOOP;
    RETURN (SELECT count(DISTINCT keys -> p.kid -> 'node') FROM unnest(parts) p);
END $$;

-- Keys by key id, as verify_parts() takes them.
CREATE FUNCTION epoch_guard.keys_of(bundle jsonb) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT coalesce(
        jsonb_object_agg(epoch_guard.key_id(epoch_guard.as_32_bytes(key -> 'x')), key), '{}')
    FROM jsonb_array_elements(bundle -> 'keys') key
$$;

CREATE FUNCTION epoch_guard.root_keys(root bytea) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT jsonb_build_object(
        epoch_guard.key_id(root), jsonb_build_object('x', epoch_guard.to_base64url(root)))
$$;

CREATE FUNCTION epoch_guard.pinned_config() RETURNS epoch_guard.config LANGUAGE plpgsql AS $$
DECLARE
    config epoch_guard.config;
BEGIN
    SELECT * INTO config FROM epoch_guard.config c WHERE c.single;
    IF config.root IS NULL THEN
        PERFORM epoch_guard.refuse('NOT_READY', 'no_pin', 'the guard trusts no cluster yet',
            'have its owner run `epochctl guard install --pin PIN`, or epoch_guard.pin(PIN)');
    END IF;
    RETURN config;
END $$;

-- Sets which cluster the guard trusts. `replace` moves it to another one; the fences stay.
CREATE FUNCTION epoch_guard.pin(pin text, replace boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    pieces text[] := string_to_array(epoch_guard.trimmed(pin), ':');
    new_cluster uuid := epoch_guard.as_uuid(to_jsonb(pieces[2]));
    new_root bytea := epoch_guard.as_32_bytes(to_jsonb(pieces[3]));
    config epoch_guard.config;
BEGIN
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
END $$;

-- The payload of a bundle of the pinned cluster. Its signatures are not verified here.
CREATE FUNCTION epoch_guard.read_bundle(payload text, config epoch_guard.config) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    bundle jsonb := epoch_guard.decode_object(payload);
BEGIN
    PERFORM epoch_guard.demand(
        bundle -> 'iss' = to_jsonb('epochd:' || config.cluster)
            AND epoch_guard.as_32_bytes(bundle -> 'root') = config.root,
        'other_pin', format('the bundle is not from the pinned cluster %s', config.cluster),
        'check the endpoints; if the cluster was created anew, have the guard''s owner run '
            || '`epochctl guard install --pin NEW_PIN --replace-pin`');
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

-- Sorts bundles by incarnation, then by sequence. No bundle is the lowest.
CREATE FUNCTION epoch_guard.rank_of(bundle jsonb) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(
        uuid_send((bundle ->> 'incarnation')::uuid) || int8send((bundle -> 'sequence')::bigint), '')
$$;

-- A newer bundle is signed by the root, or is the next one and signed by a majority of the nodes.
CREATE FUNCTION epoch_guard.verify_successor(
    parts epoch_guard.part[], bundle jsonb, trusted jsonb, root bytea
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    next_step CONSTANT text := 'import the whole chain, as `epochctl key bundle` prints it';
    by_root CONSTANT boolean := epoch_guard.key_id(root) IN (SELECT kid FROM unnest(parts));
    nodes bigint;
BEGIN
    PERFORM epoch_guard.demand(
        epoch_guard.rank_of(bundle) > epoch_guard.rank_of(trusted) AND (by_root
            OR bundle -> 'incarnation' = trusted -> 'incarnation'
            AND (bundle -> 'sequence')::bigint = (trusted -> 'sequence')::bigint + 1),
        'chain', format('bundle %s does not follow the trusted one', bundle -> 'sequence'),
        next_step);
    nodes := epoch_guard.verify_parts(
        parts, epoch_guard.keys_of(trusted) || epoch_guard.root_keys(root));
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

-- The later of the stored max_future statement and this one. Other kinds are for the cluster.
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

-- Adopts the newest bundle of {"bundles": [...], "statements": [...]}, oldest first: all or nothing.
-- Returns whether anything was new. Only what leads back to the pin is adopted, so writers may call it.
CREATE FUNCTION epoch_guard.import_bundles(chain jsonb) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    old epoch_guard.config := epoch_guard.pinned_config();
    new epoch_guard.config := old;
    signed_text text;
    parts epoch_guard.part[];
    offered jsonb;
BEGIN
    IF jsonb_typeof(chain -> 'bundles') IS DISTINCT FROM 'array'
        OR jsonb_typeof(chain -> 'statements') <> 'array' THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'chain',
            'the chain is not a JSON object with a list "bundles"',
            'give it as `epochctl key bundle` prints it');
    END IF;
    FOR signed_text IN SELECT jsonb_array_elements_text(chain -> 'bundles') LOOP
        parts := epoch_guard.parts_of(signed_text, 'epoch-bundle+jwt');
        offered := epoch_guard.read_bundle(parts[1].payload, old);
        IF new.bundle IS DISTINCT FROM old.bundle
            OR epoch_guard.rank_of(offered) > epoch_guard.rank_of(old.bundle) THEN
            PERFORM epoch_guard.verify_successor(parts, offered, new.bundle, old.root);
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
    UPDATE epoch_guard.config SET generation = generation + 1, bundle = new.bundle,
        statement = new.statement, keys = new.keys WHERE generation = old.generation;
    IF NOT FOUND THEN
        -- Another import came first.
        RETURN epoch_guard.import_bundles(chain);
    END IF;
    PERFORM epoch_guard.multiples_of(epoch_guard.as_32_bytes(value -> 'x'))
    FROM jsonb_each(new.keys);
    DELETE FROM epoch_guard.multiples WHERE NOT new.keys ? epoch_guard.key_id(public_key)
        AND public_key NOT IN (old.root, epoch_guard.negated_base());
    RETURN true;
END $$;

-- Whether a client should call import_bundles() before it presents this certificate.
CREATE FUNCTION epoch_guard.needs_bundles(certificate text) RETURNS boolean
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
            -- No bundle helps a certificate from before a restore of the cluster.
            incarnation := substring(
                encode(epoch_guard.from_base64url(split_part(compact, '.', 2)), 'escape')
                FROM '"incarnation":"([^"]*)"');
            RETURN (incarnation COLLATE "C" < config.bundle ->> 'incarnation') IS NOT TRUE;
        END IF;
    END LOOP;
    RETURN false;
END $$;

CALL epoch_guard.set_privileges();
COMMIT;
