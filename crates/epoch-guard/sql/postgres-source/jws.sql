-- Parses signed texts. Certificates, trust bundles and statements are all compact JWSs (RFC 7515).
--
-- Invariant: a signed text can be parsed in only one way, the same as in epoch-core. The algorithm is
-- always EdDSA, `typ` distinguishes the three kinds, and the key comes from the guard's trusted keys,
-- never from the text. A laxer parser could accept something that the signer did not mean.
--
-- All input here is untrusted.

-- One parsed JWS of a signed text, which has one JWS for each signing key.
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
    IF (octet_length(signed_text) BETWEEN 1 AND 9 * 8193) IS NOT TRUE THEN
        PERFORM epoch_guard.reject('malformed',
            format('the signed text has %s bytes', coalesce(octet_length(signed_text), 0)));
    END IF;
    FOREACH compact IN ARRAY string_to_array(signed_text, ',') LOOP
        pieces := string_to_array(compact, '.');
        IF (cardinality(pieces) = 3 AND octet_length(compact) <= 8192 AND cardinality(parts) < 9)
            IS NOT TRUE THEN
            PERFORM epoch_guard.reject('malformed', 'the text is not 1 to 9 JWTs of at most 8,192 bytes each');
        END IF;
        IF (pieces[2] = coalesce(parts[1].payload, pieces[2])) IS NOT TRUE THEN
            PERFORM epoch_guard.reject('malformed', 'the signatures are over different payloads');
        END IF;
        header := epoch_guard.decode_object(pieces[1]);
        IF (header - 'kid' = jsonb_build_object('alg', 'EdDSA', 'typ', typ)
            AND epoch_guard.as_32_bytes(header -> 'kid') IS NOT NULL) IS NOT TRUE THEN
            PERFORM epoch_guard.reject('header',
                format('the header must have alg EdDSA, typ %s, a kid and no more', typ));
        END IF;
        IF (header ->> 'kid' <> ALL (kids)) IS NOT TRUE THEN
            PERFORM epoch_guard.reject('malformed', 'one key has signed twice');
        END IF;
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
    nodes jsonb[] := '{}';
BEGIN
    FOREACH part IN ARRAY parts LOOP
        IF (keys ? part.kid) IS NOT TRUE THEN
            PERFORM epoch_guard.reject('unknown_key',
                format('the key %s is not in the trust bundle', part.kid),
                'check that it is this cluster''s; import its bundles with `epochctl guard install`',
                '{"needs_bundles": true}');
        END IF;
        IF epoch_guard.ed25519_verify(
            epoch_guard.as_32_bytes(keys -> part.kid -> 'x'), part.signed, part.signature
        ) IS NOT TRUE THEN
            PERFORM epoch_guard.reject('signature',
                format('the signature by the key %s does not verify', part.kid));
        END IF;
        -- Count distinct nodes. The root key has no `node`, and is not counted.
        IF keys -> part.kid ? 'node' AND keys -> part.kid -> 'node' <> ALL (nodes) THEN
            nodes := nodes || (keys -> part.kid -> 'node');
        END IF;
    END LOOP;
    RETURN cardinality(nodes);
END $$;

-- The key's thumbprint (RFC 7638).
CREATE FUNCTION epoch_guard.key_id(key bytea) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT epoch_guard.to_base64url(sha256(convert_to(
        '{"crv":"Ed25519","kty":"OKP","x":"' || epoch_guard.to_base64url(key) || '"}', 'UTF8'
    )))
$$;

-- Decodes a base64url header or payload, and refuses it unless it is a JSON object.
CREATE FUNCTION epoch_guard.decode_object(encoded text) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    decoded text;
    object jsonb;
BEGIN
    BEGIN
        decoded := convert_from(epoch_guard.from_base64url(encoded), 'UTF8');
        object := epoch_guard.plain_json(decoded);
        IF object IS NULL THEN
            object := epoch_guard.strict_json(decoded::json);
        END IF;
    EXCEPTION
        WHEN untranslatable_character THEN
            PERFORM epoch_guard.reject('encoding',
                'a name in it cannot be stored in the encoding ' || getdatabaseencoding(),
                'use a database in UTF8, or other names for the scope and the holder');
        WHEN data_exception OR case_not_found OR statement_too_complex THEN
            object := NULL;
    END;
    IF (jsonb_typeof(object) = 'object') IS NOT TRUE THEN
        PERFORM epoch_guard.reject('malformed',
            'the header or payload is not a JSON object in base64url');
    END IF;
    RETURN object;
END $$;

-- Converts JSON to jsonb strictly. A plain cast would keep the last of two equal keys, and read 1e3 as
-- 1000. This function refuses duplicate keys, and turns any number that is not a plain integer into
-- false, which no claim accepts.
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

-- A faster strict_json() for JSON in the form that the cluster writes. Returns NULL for any other text.
--
-- The pattern allows only strings without escapes, plain integers and punctuation. So every quotation
-- mark delimits a string, and if the jsonb value has as many quotation marks as the text, no duplicate
-- key was dropped. A text with fewer than 128 opening brackets cannot be nested too deeply.
CREATE FUNCTION epoch_guard.plain_json(value text) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    plain CONSTANT text COLLATE "C" := value;
    result jsonb;
BEGIN
    IF plain ~ E'^(?:"[^"\\\\]*"|[0-9]{0,16}[][{}:,])*$'
        AND octet_length(plain) - octet_length(replace(replace(plain, '[', ''), '{', '')) < 128 THEN
        result := plain::jsonb;
    END IF;
    RETURN CASE WHEN cardinality(string_to_array(result::text COLLATE "C", '"'))
        = cardinality(string_to_array(plain, '"')) THEN result END;
END $$;

-- Whether `object` is a JSON object whose keys are all in `members`.
CREATE FUNCTION epoch_guard.has_only(object jsonb, VARIADIC members text[]) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN CASE jsonb_typeof(object) WHEN 'object' THEN object - members = '{}' ELSE false END;
END $$;

-- The as_*() functions convert a JSON value. Each returns NULL if the value has another type or is out
-- of range.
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

-- Converts seconds since 1970 to a time. Dates beyond about the year 5000 are clamped.
CREATE FUNCTION epoch_guard.as_time(value jsonb) RETURNS timestamptz
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    seconds CONSTANT bigint := epoch_guard.as_integer(value);
BEGIN
    RETURN to_timestamp(CASE WHEN seconds > 100000000000 THEN 100000000000 ELSE seconds END);
END $$;

-- Strips the byte-order mark and the surrounding white space that a file can add.
CREATE FUNCTION epoch_guard.trimmed(value text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT btrim(CASE WHEN substr(convert_to(value, 'UTF8'), 1, 3) = decode('efbbbf', 'hex')
        THEN convert_from(substr(convert_to(value, 'UTF8'), 4), 'UTF8') ELSE value END, E' \t\r\n')
$$;

-- Encodes bytes as base64url without padding. It uses replace(), because translate() is slow.
CREATE FUNCTION epoch_guard.to_base64url(bytes bytea) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT replace(replace(replace(replace(
        encode(bytes, 'base64'), '+', '-'), '/', '_'), '=', ''), E'\n', '')
$$;

-- Decodes base64url. Returns NULL unless the text is the canonical encoding of its bytes.
CREATE FUNCTION epoch_guard.from_base64url(value text) RETURNS bytea
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    bytes bytea;
BEGIN
    IF value COLLATE "C" ~ '[^A-Za-z0-9_-]' OR octet_length(value) % 4 = 1 THEN
        RETURN NULL;
    END IF;
    bytes := decode(replace(replace(value COLLATE "C", '-', '+'), '_', '/')
        || repeat('=', -octet_length(value) & 3), 'base64');
    RETURN CASE WHEN epoch_guard.to_base64url(bytes) = value THEN bytes END;
END $$;
