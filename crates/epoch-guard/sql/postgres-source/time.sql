-- Times as milliseconds since 1970, and durations as milliseconds.

CREATE FUNCTION epoch_guard.to_ms(at timestamptz) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT (extract(epoch FROM at) * 1000)::bigint
$$;

-- The current time. Every name is schema-qualified, because admit_known() sets no search_path.
CREATE FUNCTION epoch_guard.now_ms() RETURNS bigint LANGUAGE sql AS $$
    SELECT (pg_catalog.date_part('epoch', pg_catalog.clock_timestamp()) OPERATOR(pg_catalog.*) 1000)::bigint
$$;

CREATE FUNCTION epoch_guard.duration_ms(duration interval) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT (date_part('epoch', duration) * 1000)::bigint
$$;

-- Returns the time `duration` ago. Unlike a plain subtraction, this depends on neither the session's
-- time zone nor the month's length.
CREATE FUNCTION epoch_guard.ago(duration interval) RETURNS timestamptz LANGUAGE sql AS $$
    SELECT clock_timestamp() - make_interval(secs => date_part('epoch', duration))
$$;
