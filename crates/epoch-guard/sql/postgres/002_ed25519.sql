-- Step 2: Ed25519 verification (RFC 8032, section 5.1), on the type numeric.
--
-- All inputs are public, so nothing here needs constant time. Field elements lie between -p and p,
-- because % keeps the sign.
BEGIN;
INSERT INTO epoch_guard.migration VALUES (2, true);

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

-- p = 2^255 - 19
CREATE FUNCTION epoch_guard.field_prime() RETURNS numeric LANGUAGE sql IMMUTABLE AS $$
    SELECT 57896044618658097711785492504343953926634992332820282019728792003956564819949
$$;

-- d = -121665/121666
CREATE FUNCTION epoch_guard.curve_d() RETURNS numeric LANGUAGE sql IMMUTABLE AS $$
    SELECT 37095705934669439343138083508754565189542113879843219016388785533085940283555
$$;

-- The encoding of -B, so that its entry in `multiples` holds multiples of B.
CREATE FUNCTION epoch_guard.negated_base() RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT decode('58' || repeat('66', 30) || 'e6', 'hex')
$$;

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

-- By the extended Euclidean algorithm, which is several times faster here than a power.
CREATE FUNCTION epoch_guard.field_inverse(value numeric) RETURNS numeric
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    a numeric := epoch_guard.field_prime();
    b numeric := (value + a) % a;
    u numeric := 0;
    v numeric := 1;
    quotient numeric;
    previous numeric;
BEGIN
    WHILE b <> 0 LOOP
        quotient := div(a, b);
        previous := a; a := b; b := previous - quotient * b;
        previous := u; u := v; v := previous - quotient * v;
    END LOOP;
    RETURN u;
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

-- A scalar below 2^256 as 32 indexes into `multiples`: bit j of index c is its bit 32j + c.
CREATE FUNCTION epoch_guard.comb(scalar numeric) RETURNS integer[] LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    indexes integer[] := array_fill(0, ARRAY[32], ARRAY[0]);
    word bigint;
BEGIN
    FOR j IN 0..7 LOOP
        word := scalar % 4294967296;
        scalar := div(scalar, 4294967296);
        FOR c IN 0..31 LOOP
            indexes[c] := indexes[c] | (((word >> c) & 1)::integer << j);
        END LOOP;
    END LOOP;
    RETURN indexes;
END $$;

-- Section 5.1.7, without the cofactor, as epoch-core: S < L, and [S]B - [k]A encodes to R.
CREATE FUNCTION epoch_guard.ed25519_verify(key bytea, message bytea, signature bytea)
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    p CONSTANT numeric := epoch_guard.field_prime();
    l CONSTANT numeric :=
        7237005577332262213973186563042994240857116359379907606001950938285454250989;
    r CONSTANT bytea := substr(signature, 1, 32);
    s CONSTANT numeric := epoch_guard.little_endian(substr(signature, 33, 32));
    of_base epoch_guard.point[];
    of_key epoch_guard.point[];
    s_comb integer[];
    k_comb integer[];
    total epoch_guard.point := ROW(0, 1, 1, 0);
    inverse numeric;
BEGIN
    IF length(key) <> 32 OR length(signature) <> 64 OR s >= l THEN
        RETURN false;
    END IF;
    of_key := epoch_guard.multiples_of(key);
    IF of_key IS NULL THEN
        RETURN false;
    END IF;
    of_base := epoch_guard.multiples_of(epoch_guard.negated_base());
    s_comb := epoch_guard.comb(s);
    k_comb := epoch_guard.comb(epoch_guard.little_endian(sha512(r || key || message)) % l);
    FOR c IN REVERSE 31..0 LOOP
        total := epoch_guard.point_add(total, total);
        total := epoch_guard.point_add(total, of_base[s_comb[c]]);
        total := epoch_guard.point_add(total, of_key[k_comb[c]]);
    END LOOP;
    inverse := epoch_guard.field_inverse(total.z);
    RETURN (total.y * inverse % p + p) % p = epoch_guard.little_endian(set_bit(r, 255, 0))
        AND (total.x * inverse % p + p) % p % 2 = get_bit(r, 255);
END $$;

DO $$ BEGIN PERFORM epoch_guard.multiples_of(epoch_guard.negated_base()); END $$;

CALL epoch_guard.set_privileges();
COMMIT;
