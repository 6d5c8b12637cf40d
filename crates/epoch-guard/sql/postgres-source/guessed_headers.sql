-- Binds each guessed intent id to the request headers of the first call that uses it. This mirrors
-- src/sqlite/ledger/headers.rs.
--
-- Invariant: two calls with different headers never share an intent. An id belongs to the headers of
-- the first call that uses it. A call with other headers uses the alternative id in its `variant`.

CREATE TABLE epoch_guard.guessed_headers (
    scope text COLLATE "C",
    intent text COLLATE "C",
    headers bytea NOT NULL,
    -- The intent id under which the latest call was sent or replayed, and the time of that call.
    -- The id is either this row's own or a variant of it.
    latest text COLLATE "C" NOT NULL,
    used_at timestamptz NOT NULL,
    PRIMARY KEY (scope, intent)
);

-- Returns `call`. If its intent id already belongs to a call with other headers, the result has the
-- alternative id from the call's `variant` instead.
CREATE FUNCTION epoch_guard.by_headers(scope text, call jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN
    IF call ? 'headers' THEN
        PERFORM FROM epoch_guard.guessed_headers h WHERE h.scope = scope AND h.intent = call ->> 'intent'
            AND h.headers <> decode(call ->> 'headers', 'hex');
        IF FOUND THEN
            RETURN call || (call -> 'variant');
        END IF;
    END IF;
    RETURN call;
END $$;

-- Records that a call that arrived with the id `asked` was sent or replayed under the id `latest`.
CREATE FUNCTION epoch_guard.record_headers(scope text, asked text, latest text, call jsonb) RETURNS void
LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN
    IF call ? 'headers' THEN
        INSERT INTO epoch_guard.guessed_headers VALUES (scope, asked, decode(call ->> 'headers', 'hex'), latest, now())
        ON CONFLICT ON CONSTRAINT guessed_headers_pkey DO UPDATE SET latest = latest, used_at = now();
    END IF;
END $$;
