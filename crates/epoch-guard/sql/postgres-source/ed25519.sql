-- Ed25519 verification (RFC 8032, section 5.1) on the type numeric, so that the guard needs no
-- extension. The section numbers below are the RFC's.
--
-- All inputs are public, so nothing here needs constant time. A field element can be negative,
-- because % keeps the sign.

-- Extended coordinates: the point is (x/z, y/z), and t = xy/z.
CREATE TYPE epoch_guard.point AS (x numeric, y numeric, z numeric, t numeric);

-- Verifies a signature as in section 5.1.7, without the cofactor, like epoch-core: S < L, and [S]B -
-- [k]A encodes to R.
CREATE FUNCTION epoch_guard.ed25519_verify(key bytea, message bytea, signature bytea)
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    l CONSTANT numeric :=
        7237005577332262213973186563042994240857116359379907606001950938285454250989;
    r CONSTANT bytea := substr(signature, 1, 32);
    s numeric;
    k numeric;
    total epoch_guard.point;
BEGIN
    IF length(key) <> 32 OR length(signature) <> 64 THEN
        RETURN false;
    END IF;
    s := epoch_guard.little_endian(substr(signature, 33, 32));
    IF s >= l THEN
        RETURN false;
    END IF;
    k := epoch_guard.little_endian(sha512(r || key || message)) % l;
    total := epoch_guard.sum_by_combs(s, k, key);
    IF total IS NULL THEN
        total := epoch_guard.sum_by_bits(s, k, epoch_guard.negated(epoch_guard.point_decode(key)));
    END IF;
    RETURN (total.y = epoch_guard.little_endian(set_bit(r, 255, 0))
        AND total.x % 2 = get_bit(r, 255)) IS TRUE;
END $$;

-- Computes [s]B + [k]q in affine coordinates, by doubling and adding. This is the fallback for a key
-- without a comb (combs.sql).
CREATE FUNCTION epoch_guard.sum_by_bits(s numeric, k numeric, q epoch_guard.point)
RETURNS epoch_guard.point LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    base CONSTANT epoch_guard.point :=
        epoch_guard.negated(epoch_guard.point_decode(epoch_guard.negated_base()));
    addends CONSTANT epoch_guard.point[] := ARRAY[base, q, epoch_guard.point_add(base, q)];
    choices integer[] := '{}';
    choice integer;
    total epoch_guard.point := ROW(0, 1, 1, 0);
BEGIN
    WHILE s > 0 OR k > 0 LOOP
        choices := (s % 2 + k % 2 * 2)::integer || choices;
        s := div(s, 2);
        k := div(k, 2);
    END LOOP;
    FOREACH choice IN ARRAY choices LOOP
        total := epoch_guard.point_add(total, total);
        IF choice > 0 THEN
            total := epoch_guard.point_add(total, addends[choice]);
        END IF;
    END LOOP;
    RETURN epoch_guard.affine(total.x, total.y, total.z);
END $$;

-- Returns the point (x/z, y/z), with both coordinates reduced to the range 0 to p - 1.
CREATE FUNCTION epoch_guard.affine(x numeric, y numeric, z numeric) RETURNS epoch_guard.point
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    p CONSTANT numeric := epoch_guard.field_prime();
    inverse CONSTANT numeric := epoch_guard.field_inverse(z);
BEGIN
    x := (x * inverse % p + p) % p;
    y := (y * inverse % p + p) % p;
    RETURN ROW(x, y, 1, x * y % p)::epoch_guard.point;
END $$;

CREATE FUNCTION epoch_guard.negated(q epoch_guard.point) RETURNS epoch_guard.point
LANGUAGE sql IMMUTABLE STRICT AS $$
    SELECT ROW(-q.x, q.y, q.z, -q.t)::epoch_guard.point
$$;

-- Decodes a point (section 5.1.3). Returns NULL if the bytes are not a canonical encoding.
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

-- Adds two points (section 5.1.4). The formula is complete: it also works for equal points and for the
-- neutral point.
CREATE FUNCTION epoch_guard.point_add(q epoch_guard.point, r epoch_guard.point)
RETURNS epoch_guard.point LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    a numeric := (q.y - q.x) * (r.y - r.x);
    b numeric := (q.y + q.x) * (r.y + r.x);
    c numeric := 2 * epoch_guard.curve_d() * q.t * r.t;
    d numeric := 2 * q.z * r.z;
    x numeric; y numeric; z numeric; t numeric;
BEGIN
    a := epoch_guard.field_reduce(a, 159);
    b := epoch_guard.field_reduce(b, 159);
    c := epoch_guard.field_reduce(c, 235);
    d := epoch_guard.field_reduce(d, 159);
    x := (b - a) * (d - c); y := (d + c) * (b + a); z := (d - c) * (d + c); t := (b - a) * (b + a);
    RETURN ROW(epoch_guard.field_reduce(x, 159), epoch_guard.field_reduce(y, 159),
        epoch_guard.field_reduce(z, 159), epoch_guard.field_reduce(t, 159))::epoch_guard.point;
END $$;

-- Returns the encoding of -B, the negated base point. A comb stores multiples of the negated key,
-- so the comb of -B holds multiples of B.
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

-- Reduces `value`, of up to `digits` digits, modulo p to an absolute value below 2p. Barrett reduction
-- takes two multiplications, which cost half as much as %. The result is congruent even if the
-- estimated quotient is off, since a whole multiple of p is subtracted. Pass a variable and a constant,
-- so that PostgreSQL inlines the call.
CREATE FUNCTION epoch_guard.field_reduce(value numeric, digits integer) RETURNS numeric
LANGUAGE sql IMMUTABLE AS $$
    SELECT value - epoch_guard.field_prime()
        * trunc(trunc(value, -76) * (round(1, digits + 1) / epoch_guard.field_prime()))
$$;

-- Computes 1/value modulo p by the extended Euclidean algorithm. `value` must not be a multiple of p.
--
-- Each remainder r equals v * value modulo p, for some v with |v| < p. Both are packed into the number
-- r * 10^80 + v, so a single % performs a whole step: v is too small to change a quotient. When r is 1,
-- v is the result.
CREATE FUNCTION epoch_guard.field_inverse(value numeric) RETURNS numeric
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    p CONSTANT numeric := epoch_guard.field_prime();
    a numeric := p * 1e80;
    b numeric := (value % p + p) % p * 1e80 + 1;
BEGIN
    WHILE b > 1.5e80 LOOP
        a := a % b;
        IF a < 1.5e80 THEN
            RETURN a - 1e80;
        END IF;
        b := b % a;
    END LOOP;
    RETURN b - 1e80;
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

-- Reads bytes as a little-endian number. Their count must be a multiple of 4.
CREATE FUNCTION epoch_guard.little_endian(bytes bytea) RETURNS numeric
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    value numeric := 0;
BEGIN
    FOR i IN REVERSE length(bytes) - 4..0 BY 4 LOOP
        value := value * 4294967296 + (get_byte(bytes, i + 3) * 16777216::bigint
            + (get_byte(bytes, i + 2) * 65536 + get_byte(bytes, i + 1) * 256 + get_byte(bytes, i)));
    END LOOP;
    RETURN value;
END $$;
