-- Stores multiples of the base point and of each trusted key (the comb method of Lim and Lee). With
-- them, verifying a signature takes 7 doublings and 64 additions, instead of 252 doublings and
-- about 190 additions.
--
-- Invariant: a comb changes only the cost of a verification. If one of its entries is missing,
-- sum_by_combs() returns NULL, and ed25519_verify() falls back to sum_by_bits().

-- A point (x, y), precomputed for additions as (y - x)/2, (y + x)/2 and dxy.
CREATE TYPE epoch_guard.addend AS (minus numeric, plus numeric, product numeric);

-- The comb of a public key A has 4 blocks of 256 entries. Entry 256n + m is the sum of
-- 2^(32j + 8n) * -A over the bits j of m.
CREATE TABLE epoch_guard.comb_entry (
    public_key bytea,
    number integer,
    addend epoch_guard.addend NOT NULL,
    PRIMARY KEY (public_key, number)
);

-- Computes [s]B - [k]A in affine coordinates, or NULL if a comb is missing.
--
-- The formulas and the letters are those of RFC 8032, section 5.1.4. Modular reductions cost the most,
-- so the sum is kept as (e/g, h/f), in which an addition needs only four reductions.
CREATE FUNCTION epoch_guard.sum_by_combs(s numeric, k numeric, key bytea) RETURNS epoch_guard.point
LANGUAGE plpgsql STABLE AS $$
DECLARE
    of_base CONSTANT epoch_guard.addend[] := epoch_guard.addends(epoch_guard.negated_base(), s);
    of_key CONSTANT epoch_guard.addend[] := epoch_guard.addends(key, k);
    r epoch_guard.addend;
    a numeric; b numeric; c numeric; d numeric;
    e numeric := 0; f numeric := 1; g numeric := 1; h numeric := 1;
    x numeric; y numeric; z numeric;
BEGIN
    IF (cardinality(of_base) = 32 AND cardinality(of_key) = 32) IS NOT TRUE THEN
        RETURN NULL;
    END IF;
    FOR i IN 0..7 LOOP
        x := e * f;      x := epoch_guard.field_reduce(x, 159);
        y := g * h;      y := epoch_guard.field_reduce(y, 159);
        z := f * g;      z := epoch_guard.field_reduce(z, 159);
        a := x * x;      a := epoch_guard.field_reduce(a, 159);
        b := y * y;      b := epoch_guard.field_reduce(b, 159);
        c := 2 * z * z;  c := epoch_guard.field_reduce(c, 159);
        e := -2 * x * y; e := epoch_guard.field_reduce(e, 159);
        h := a + b; g := a - b; f := c + g;
        FOREACH r IN ARRAY of_base[4 * i + 1 : 4 * i + 4] || of_key[4 * i + 1 : 4 * i + 4] LOOP
            x := e * f; y := g * h;
            a := r.minus * (y - x); a := epoch_guard.field_reduce(a, 235);
            b := r.plus * (y + x);  b := epoch_guard.field_reduce(b, 235);
            c := r.product * e * h; c := epoch_guard.field_reduce(c, 235);
            d := f * g;             d := epoch_guard.field_reduce(d, 159);
            e := b - a; f := d - c; g := d + c; h := b + a;
        END LOOP;
    END LOOP;
    RETURN epoch_guard.affine(e * f, g * h, f * g);
END $$;

-- Returns the 32 comb entries for a scalar: 8 rounds, each with one entry from each block. The sum is
-- doubled before each round, so the highest bits come first. Bit j of index c is bit 32j + c of the scalar.
CREATE FUNCTION epoch_guard.addends(key bytea, scalar numeric) RETURNS epoch_guard.addend[]
LANGUAGE plpgsql STABLE AS $$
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
END $$;

-- Computes and stores a key's comb, unless it is stored already or the key is not a point of the curve.
CREATE FUNCTION epoch_guard.store_comb(key bytea) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    tooth epoch_guard.point;
    points epoch_guard.point[] := array_fill(ROW(0, 1, 1, 0)::epoch_guard.point, '{1024}', '{0}');
BEGIN
    IF EXISTS (SELECT FROM epoch_guard.comb_entry e WHERE e.public_key = key) THEN
        RETURN;
    END IF;
    tooth := epoch_guard.negated(epoch_guard.point_decode(key));
    IF tooth IS NULL THEN
        RETURN;
    END IF;
    FOR j IN 0..7 LOOP
        FOR n IN 0..3 LOOP
            FOR m IN 256 * n..256 * n + (1 << j) - 1 LOOP
                points[m + (1 << j)] := epoch_guard.point_add(points[m], tooth);
            END LOOP;
            FOR doubling IN 1..8 LOOP
                tooth := epoch_guard.point_add(tooth, tooth);
            END LOOP;
        END LOOP;
    END LOOP;
    INSERT INTO epoch_guard.comb_entry
    SELECT key, a.ordinality - 1, ROW(a.minus, a.plus, a.product)::epoch_guard.addend
    FROM unnest(epoch_guard.as_addends(points)) WITH ORDINALITY a ON CONFLICT DO NOTHING;
END $$;

-- Converts points to addends. Each point needs 1/2z, and a single inversion of the product of all z
-- gives them all (Montgomery's trick).
CREATE FUNCTION epoch_guard.as_addends(points epoch_guard.point[]) RETURNS epoch_guard.addend[]
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    last CONSTANT integer := cardinality(points) - 1;
    addends epoch_guard.addend[] := array_fill(NULL::epoch_guard.addend, ARRAY[last + 1], '{0}');
    -- earlier[i] is the product of the z coordinates of all points before point i.
    earlier numeric[];
    product numeric := 1;
    q epoch_guard.point;
    inverse numeric; half numeric; a numeric; b numeric; c numeric;
BEGIN
    FOR i IN 0..last LOOP
        earlier[i] := product;
        product := product * (points[i]).z; product := epoch_guard.field_reduce(product, 159);
    END LOOP;
    inverse := epoch_guard.field_inverse(2 * product);
    FOR i IN REVERSE last..0 LOOP
        q := points[i];
        half := inverse * earlier[i]; half := epoch_guard.field_reduce(half, 159);
        inverse := inverse * q.z;     inverse := epoch_guard.field_reduce(inverse, 159);
        a := (q.y - q.x) * half; b := (q.y + q.x) * half; c := 2 * epoch_guard.curve_d() * q.t * half;
        addends[i] := ROW(epoch_guard.field_reduce(a, 159), epoch_guard.field_reduce(b, 159),
            epoch_guard.field_reduce(c, 235))::epoch_guard.addend;
    END LOOP;
    RETURN addends;
END $$;
