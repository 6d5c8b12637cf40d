-- Ed25519 verification (RFC 8032, section 5.1) on the type numeric, so that the guard needs no
-- extension. The section numbers below are the RFC's.
--
-- All inputs are public, so nothing here needs constant time. A field element can be negative,
-- because % keeps the sign.

-- Extended coordinates: the point is (x/z, y/z), and t = xy/z.
CREATE TYPE epoch_guard.point AS (x numeric, y numeric, z numeric, t numeric);

-- For each public key A, and for the base point: entry m is the sum of 2^(32j) * -A over the bits j
-- of m. With these, a signature needs 32 doublings in place of 253 (the comb method).
CREATE TABLE epoch_guard.multiples (
    public_key bytea PRIMARY KEY,
    -- NULL if the key is no point of the curve.
    points epoch_guard.point[]
);
ALTER TABLE epoch_guard.multiples ALTER points SET STORAGE EXTERNAL;

-- Section 5.1.7, without the cofactor, as epoch-core: S < L, and [S]B - [k]A encodes to R.
CREATE FUNCTION epoch_guard.ed25519_verify(key bytea, message bytea, signature bytea)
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

-- A scalar below 2^256 as 32 indexes into `multiples`: bit j of index c is its bit 32j + c.
CREATE FUNCTION epoch_guard.comb(scalar numeric) RETURNS integer[]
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

-- A key's entry in `multiples`, which is computed at the first call.
CREATE FUNCTION epoch_guard.multiples_of(key bytea) RETURNS epoch_guard.point[]
LANGUAGE plpgsql AS $$
DECLARE
    points epoch_guard.point[];
    tooth epoch_guard.point;
BEGIN
    SELECT m.points INTO points FROM epoch_guard.multiples m WHERE m.public_key = key;
    IF FOUND THEN
        RETURN points;
    END IF;
    tooth := epoch_guard.point_decode(key);
    IF tooth IS NOT NULL THEN
        tooth := ROW(-tooth.x, tooth.y, tooth.z, -tooth.t);
        points[0] := ROW(0, 1, 1, 0)::epoch_guard.point;
        FOR j IN 0..7 LOOP
            FOR m IN 0..(1 << j) - 1 LOOP
                points[(1 << j) + m] := epoch_guard.point_add(points[m], tooth);
            END LOOP;
            EXIT WHEN j = 7;
            FOR doubling IN 1..32 LOOP
                tooth := epoch_guard.point_add(tooth, tooth);
            END LOOP;
        END LOOP;
    END IF;
    INSERT INTO epoch_guard.multiples VALUES (key, points) ON CONFLICT DO NOTHING;
    RETURN points;
END $$;

-- Section 5.1.3. NULL if the bytes are not the canonical encoding of a point.
CREATE FUNCTION epoch_guard.point_decode(bytes bytea) RETURNS epoch_guard.point
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    p CONSTANT numeric := epoch_guard.field_prime();
    odd integer := get_bit(bytes, 255);
    y numeric := epoch_guard.little_endian(set_bit(bytes, 255, 0));
    square numeric :=
        (y * y - 1) * epoch_guard.field_inverse((epoch_guard.curve_d() * y * y + 1) % p) % p;
    x numeric := epoch_guard.field_power(square, div(p + 3, 8));
BEGIN
    IF (x * x - square) % p <> 0 THEN
        x := x * epoch_guard.field_power(2, div(p - 1, 4)) % p;
    END IF;
    x := (x + p) % p;
    IF y >= p OR (x * x - square) % p <> 0 OR (x = 0 AND odd = 1) THEN
        RETURN NULL;
    END IF;
    IF x % 2 <> odd THEN
        x := p - x;
    END IF;
    RETURN ROW(x, y, 1, x * y % p)::epoch_guard.point;
END $$;

-- Section 5.1.4. The formula is complete: it also doubles, and adds the neutral point.
CREATE FUNCTION epoch_guard.point_add(q epoch_guard.point, r epoch_guard.point)
RETURNS epoch_guard.point LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    p CONSTANT numeric := epoch_guard.field_prime();
    a numeric := (q.y - q.x) * (r.y - r.x) % p;
    b numeric := (q.y + q.x) * (r.y + r.x) % p;
    c numeric := 2 * epoch_guard.curve_d() * q.t * r.t % p;
    d numeric := 2 * q.z * r.z % p;
BEGIN
    RETURN ROW(
        (b - a) * (d - c) % p, (d + c) * (b + a) % p, (d - c) * (d + c) % p, (b - a) * (b + a) % p
    )::epoch_guard.point;
END $$;

-- The encoding of -B, so that its entry in `multiples` holds multiples of B.
CREATE FUNCTION epoch_guard.negated_base() RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT decode('58' || repeat('66', 30) || 'e6', 'hex')
$$;

-- d = -121665/121666
CREATE FUNCTION epoch_guard.curve_d() RETURNS numeric LANGUAGE sql IMMUTABLE AS $$
    SELECT 37095705934669439343138083508754565189542113879843219016388785533085940283555
$$;

-- p = 2^255 - 19
CREATE FUNCTION epoch_guard.field_prime() RETURNS numeric LANGUAGE sql IMMUTABLE AS $$
    SELECT 57896044618658097711785492504343953926634992332820282019728792003956564819949
$$;

-- A number below 2p in size that equals `value` modulo p, for a value of up to `digits` digits.
-- Two products cost half as much as % (Barrett reduction). Whatever the estimate of the quotient,
-- a whole multiple of p is subtracted. Pass a variable and a constant, so that it is inlined.
CREATE FUNCTION epoch_guard.field_reduce(value numeric, digits integer) RETURNS numeric
LANGUAGE sql IMMUTABLE AS $$
    SELECT value - epoch_guard.field_prime()
        * trunc(trunc(value, -76) * (round(1, digits + 1) / epoch_guard.field_prime()))
$$;

-- 1/value modulo p.
-- The extended Euclidean algorithm, two steps at a time, so that no variables are swapped.
CREATE FUNCTION epoch_guard.field_inverse(value numeric) RETURNS numeric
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

-- base^exponent modulo p, by squaring.
CREATE FUNCTION epoch_guard.field_power(base numeric, exponent numeric) RETURNS numeric
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    p CONSTANT numeric := epoch_guard.field_prime();
    result numeric := 1;
BEGIN
    WHILE exponent > 0 LOOP
        IF exponent % 2 = 1 THEN
            result := result * base % p;
        END IF;
        base := base * base % p;
        exponent := div(exponent, 2);
    END LOOP;
    RETURN result;
END $$;

CREATE FUNCTION epoch_guard.little_endian(bytes bytea) RETURNS numeric
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    value numeric := 0;
BEGIN
    FOR i IN REVERSE length(bytes) - 1..0 LOOP
        value := value * 256 + get_byte(bytes, i);
    END LOOP;
    RETURN value;
END $$;
