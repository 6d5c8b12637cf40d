-- Step 14: the same decisions at less cost.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (14, false);

-- A number below 2p in size that equals `value` modulo p, for a value of up to `digits` digits.
-- Two products cost half as much as % (Barrett reduction). Whatever the estimate of the quotient,
-- a whole multiple of p is subtracted. Pass a variable and a constant, so that it is inlined.
CREATE FUNCTION epoch_guard.field_reduce(value numeric, digits integer) RETURNS numeric
LANGUAGE sql IMMUTABLE AS $$
    SELECT value - epoch_guard.field_prime()
        * trunc(trunc(value, -76) * (round(1, digits + 1) / epoch_guard.field_prime()))
$$;

-- The extended Euclidean algorithm, two steps at a time, so that no variables are swapped.
CREATE OR REPLACE FUNCTION epoch_guard.field_inverse(value numeric) RETURNS numeric
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    a numeric := epoch_guard.field_prime();
    b numeric := (value % a + a) % a;
    u numeric := 0;
    v numeric := 1;
    quotient numeric;
BEGIN
    WHILE b <> 0 LOOP
        quotient := div(a, b); a := a - quotient * b; u := u - quotient * v;
        IF a = 0 THEN
            RETURN v;
        END IF;
        quotient := div(b, a); b := b - quotient * a; v := v - quotient * u;
    END LOOP;
    RETURN u;
END $$;

CREATE OR REPLACE FUNCTION epoch_guard.comb(scalar numeric) RETURNS integer[]
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    indexes integer[];
    w bigint[];
BEGIN
    FOR j IN 0..7 LOOP
        w[j] := (scalar % 4294967296)::bigint << j;
        scalar := div(scalar, 4294967296);
    END LOOP;
    FOR c IN 0..31 LOOP
        indexes[c] := (w[0] >> c & 1) | (w[1] >> c & 2) | (w[2] >> c & 4) | (w[3] >> c & 8)
            | (w[4] >> c & 16) | (w[5] >> c & 32) | (w[6] >> c & 64) | (w[7] >> c & 128);
    END LOOP;
    RETURN indexes;
END $$;

-- [s]B - [k]A from their entries in `multiples`, with both coordinates from 0 to p - 1.
--
-- The formulas and the letters are those of RFC 8032, section 5.1.4. Reductions cost the most, so
-- the sum is kept as (e/g, h/f), and an addition needs only four of them.
CREATE FUNCTION epoch_guard.comb_sum(
    s numeric, of_base epoch_guard.point[], k numeric, of_key epoch_guard.point[],
    OUT x numeric, OUT y numeric
) LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    p CONSTANT numeric := epoch_guard.field_prime();
    s_comb CONSTANT integer[] := epoch_guard.comb(s);
    k_comb CONSTANT integer[] := epoch_guard.comb(k);
    r epoch_guard.point;
    a numeric; b numeric; c numeric; d numeric;
    e numeric := 0; f numeric := 1; g numeric := 1; h numeric := 1;
    z numeric;
BEGIN
    FOR i IN REVERSE 31..0 LOOP
        x := e * f;      x := epoch_guard.field_reduce(x, 159);
        y := g * h;      y := epoch_guard.field_reduce(y, 159);
        z := f * g;      z := epoch_guard.field_reduce(z, 159);
        a := x * x;      a := epoch_guard.field_reduce(a, 159);
        b := y * y;      b := epoch_guard.field_reduce(b, 159);
        c := 2 * z * z;  c := epoch_guard.field_reduce(c, 159);
        e := -2 * x * y; e := epoch_guard.field_reduce(e, 159);
        h := a + b; g := a - b; f := c + g;
        FOREACH r IN ARRAY ARRAY[of_base[s_comb[i]], of_key[k_comb[i]]] LOOP
            -- All four are multiplied by 121666, which turns the curve's constant into -121665.
            x := e * f; y := g * h;
            a := 121666 * (r.y - r.x) * (y - x); a := epoch_guard.field_reduce(a, 239);
            b := 121666 * (r.y + r.x) * (y + x); b := epoch_guard.field_reduce(b, 239);
            c := 2 * -121665 * r.t * e * h;      c := epoch_guard.field_reduce(c, 239);
            d := 2 * 121666 * r.z * f * g;       d := epoch_guard.field_reduce(d, 239);
            e := b - a; f := d - c; g := d + c; h := b + a;
        END LOOP;
    END LOOP;
    z := epoch_guard.field_inverse(f * g);
    x := (e * f * z % p + p) % p;
    y := (g * h * z % p + p) % p;
END $$;

-- Section 5.1.7, without the cofactor, as epoch-core: S < L, and [S]B - [k]A encodes to R.
CREATE OR REPLACE FUNCTION epoch_guard.ed25519_verify(key bytea, message bytea, signature bytea)
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    l CONSTANT numeric :=
        7237005577332262213973186563042994240857116359379907606001950938285454250989;
    r CONSTANT bytea := substr(signature, 1, 32);
    s CONSTANT numeric := epoch_guard.little_endian(substr(signature, 33, 32));
    of_key epoch_guard.point[];
    total record;
BEGIN
    IF length(key) <> 32 OR length(signature) <> 64 OR s >= l THEN
        RETURN false;
    END IF;
    of_key := epoch_guard.multiples_of(key);
    IF of_key IS NULL THEN
        RETURN false;
    END IF;
    total := epoch_guard.comb_sum(s, epoch_guard.multiples_of(epoch_guard.negated_base()),
        epoch_guard.little_endian(sha512(r || key || message)) % l, of_key);
    RETURN total.y = epoch_guard.little_endian(set_bit(r, 255, 0)) AND total.x % 2 = get_bit(r, 255);
END $$;

-- translate() is slow: it compares character by character.
CREATE OR REPLACE FUNCTION epoch_guard.to_base64url(bytes bytea) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT replace(replace(replace(replace(
        encode(bytes, 'base64'), '+', '-'), '/', '_'), '=', ''), E'\n', '')
$$;

CREATE OR REPLACE FUNCTION epoch_guard.from_base64url(value text) RETURNS bytea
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

-- PostgreSQL plans an SQL function that it cannot inline at each call, and PL/pgSQL once.
CREATE OR REPLACE FUNCTION epoch_guard.shown(value text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce(
        regexp_replace(to_json(left(value, 512))::text COLLATE "C", '[[:cntrl:]]', '?', 'g'), 'NULL');
END $$;

CREATE OR REPLACE FUNCTION epoch_guard.as_time(value jsonb) RETURNS timestamptz
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    seconds CONSTANT bigint := epoch_guard.as_integer(value);
BEGIN
    RETURN to_timestamp(CASE WHEN seconds > 100000000000 THEN 100000000000 ELSE seconds END);
END $$;

-- Most guards were never reseeded.
ALTER FUNCTION epoch_guard.had_ended RENAME TO is_below_floor;
CREATE FUNCTION epoch_guard.had_ended(fence jsonb, config epoch_guard.config) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN config.floor_incarnation IS NOT NULL AND epoch_guard.is_below_floor(fence, config);
END $$;

-- Libraries call it with each write. Every name has its schema, as in admit_known().
CREATE OR REPLACE FUNCTION epoch_guard.require_version(known integer) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER AS $$
BEGIN
    PERFORM FROM epoch_guard.migration m WHERE m.breaking AND m.version OPERATOR(pg_catalog.>) known;
    IF FOUND OR known OPERATOR(pg_catalog.>) 14 THEN
        PERFORM epoch_guard.refuse('NOT_READY', 'version',
            pg_catalog.format('the guard is at version %s, and this client is for version %s',
                installed, known),
            CASE WHEN FOUND THEN 'upgrade the client' ELSE 'run `epochctl guard install`' END)
        FROM (SELECT pg_catalog.max(version) FROM epoch_guard.migration) m (installed)
        WHERE FOUND OR installed OPERATOR(pg_catalog.<) known;
    END IF;
    RETURN true;
END $$;

-- Whether the scope's fence knows the certificate, and neither it nor the bundle has expired. Then a
-- client can skip needs_bundles() and challenge(), which cost as much as admit(). It admits nothing.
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

CREATE OR REPLACE FUNCTION epoch_guard.intended_for(object name) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN object IN ('refuse', 'shown', 'require_version', 'protect', 'unprotect', 'scope_sql',
            'table_tree', 'require_admission', 'refuse_change', 'check_statement', 'drop_triggers',
            'protect_again', 'scope_column', 'scope_part', 'scope_number', 'is_exempt', 'override',
            'note_protect', 'note_unprotect') THEN 'everyone'
        WHEN object IN ('admit', 'finish', 'advance', 'record_refusal', 'import_bundles',
            'needs_bundles', 'fences', 'refusals', 'challenge', 'admit_known', 'try_admit',
            'try_advance', 'keep_refusal', 'end_stalled', 'terminate', 'is_verified') THEN 'writers'
    END
$$;

ALTER PROCEDURE epoch_guard.refill RENAME TO refill_13;
CREATE PROCEDURE epoch_guard.refill() LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    CALL epoch_guard.refill_13();
    INSERT INTO epoch_guard.migration VALUES (14, false) ON CONFLICT DO NOTHING;
END $$;

CALL epoch_guard.allow_added('is_verified');
CALL epoch_guard.set_privileges();
COMMIT;
