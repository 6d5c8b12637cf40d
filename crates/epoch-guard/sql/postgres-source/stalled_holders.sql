-- A successor ends the stalled transactions of the holder that it has superseded. Otherwise a
-- paused worker would keep the fence locked, and block the takeover.
--
-- Invariant: only a transaction that has presented a lower epoch of the same scope is ended, and
-- only for a verified certificate. Without that, a writer could use the owner's rights to end other
-- roles' connections.
--
-- Other sessions cannot see what an open transaction has written, but they can see its locks. So before
-- a transaction waits for a fence, it announces its certificate or epoch by taking shared advisory
-- locks, which block nobody. Such a lock is called a mark.

-- Calls take_fence() with a bounded wait. If the wait exceeds the setting `patience`, `inserted` is
-- NULL. The writer then runs end_stalled(), and tries again.
CREATE FUNCTION epoch_guard.await_fence(
    first epoch_guard.fence, may_end boolean, OUT fence epoch_guard.fence, OUT inserted boolean
) LANGUAGE plpgsql AS $$
DECLARE
    lock_timeout CONSTANT text := current_setting('lock_timeout');
    patience interval;
    wait interval;
    share float8;
    taken record;
    stalled text[];
BEGIN
    patience := coalesce((SELECT p.patience FROM epoch_guard.patience p WHERE p.single), '3 seconds');
    -- If the last try ended no transaction, wait long enough for PostgreSQL to look for a deadlock. But
    -- wait for at most half of the caller's lock_timeout and statement_timeout. Otherwise those
    -- time-outs could cancel every try before a stalled holder's transaction is ended.
    wait := least(greatest(patience, CASE WHEN current_setting('epochd.stalled', true) <> ''
            THEN current_setting('deadlock_timeout')::interval * 1.5 END),
        nullif(lock_timeout::interval, '0') / 2, nullif(current_setting('statement_timeout')::interval, '0') / 2);
    -- Wait in two parts: first a short one, then the rest. Most waits end during the short part, which
    -- avoids the costly read of pg_locks.
    FOREACH share IN ARRAY ARRAY[0.1, 0.9] LOOP
        BEGIN
            PERFORM set_config('lock_timeout', ceil(extract(epoch FROM wait) * 1000 * share)::text, true);
            taken := epoch_guard.take_fence(first);
            fence := taken.fence;
            inserted := taken.inserted;
            PERFORM set_config('lock_timeout', lock_timeout, true);
            PERFORM set_config('epochd.stalled', '', true);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            inserted := NULL;
            -- Keep only the superseded transactions that were open after both waits, and have not
            -- presented a higher epoch since.
            stalled := ARRAY(SELECT it FROM unnest(epoch_guard.superseded(first.scope, first.epoch)) it
                WHERE stalled IS NULL OR it = ANY (stalled));
        END;
    END LOOP;
    -- If the caller's time-outs have shortened the wait, end no transaction until the successor's grant
    -- is at least as old as the setting `patience`.
    IF NOT may_end OR wait < patience
        AND to_timestamp(first.epoch / 1024000.0) + patience > clock_timestamp() THEN
        stalled := '{}';
    END IF;
    -- Try to end the stalled transactions with the owner's rights, which works if the owner is a member
    -- of pg_signal_backend. Otherwise leave their list in a setting for end_stalled().
    PERFORM set_config('epochd.stalled',
        CASE WHEN stalled <> '{}' AND epoch_guard.terminate(stalled) THEN '' ELSE stalled::text END, true);
END $$;

-- Ends the stalled transactions that await_fence() has found. It runs with the writer's rights, because
-- every role may end its own connections. It always returns NULL, which admit() reads as "try again".
CREATE FUNCTION epoch_guard.end_stalled() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- The transactions to end, or NULL if await_fence() has already ended them.
    stalled CONSTANT text[] := nullif(current_setting('epochd.stalled', true), '');
    role CONSTANT text := current_setting('role');
    is_ended boolean := epoch_guard.terminate(stalled);
BEGIN
    IF NOT is_ended AND role <> 'none' THEN
        -- Retry as the login role, which still owns the connections after SET ROLE.
        BEGIN
            PERFORM set_config('role', 'none', true);
            is_ended := epoch_guard.terminate(stalled);
            PERFORM set_config('role', role, true);
        EXCEPTION WHEN insufficient_privilege THEN
            NULL;
        END;
    END IF;
    IF NOT is_ended THEN
        RAISE WARNING 'a superseded holder keeps the fence locked, and this role may not end its connection'
            USING HINT = 'Let workers log in as one role, or GRANT pg_signal_backend TO the guard''s owner.';
    END IF;
    IF is_ended AND stalled IS DISTINCT FROM '{}' THEN
        PERFORM set_config('epochd.stalled', '', true);
    ELSIF clock_timestamp() - statement_timestamp() >= nullif(current_setting('lock_timeout')::interval, '0') THEN
        RAISE lock_not_available USING MESSAGE = 'canceling statement due to lock timeout',
            HINT = 'Another transaction holds the scope''s fence. Try again.';
    END IF;
    RETURN NULL;
END $$;

-- Ends the connection of each listed transaction that is still open. Returns false if the caller lacks
-- the right.
CREATE FUNCTION epoch_guard.terminate(transactions text[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    backend integer;
    is_allowed boolean := true;
BEGIN
    FOR backend IN
        SELECT pid FROM pg_locks WHERE locktype = 'virtualxid' AND virtualxid = virtualtransaction
            AND virtualxid = ANY (transactions)
    LOOP
        BEGIN
            PERFORM pg_terminate_backend(backend);
            RAISE LOG 'epochd guard: ended process %, a superseded holder that kept its successor waiting',
                backend;
        EXCEPTION WHEN insufficient_privilege THEN
            is_allowed := false;
        END;
    END LOOP;
    RETURN is_allowed;
END $$;

-- Returns the transactions that have presented only lower epochs of this scope. A transaction announces
-- its epoch in one of two ways: by the mark of a certificate that the fence has cached, or by the
-- advisory lock -epoch together with the mark of that epoch and scope.
CREATE FUNCTION epoch_guard.superseded(scope text, epoch bigint) RETURNS text[] LANGUAGE sql AS $$
    WITH held AS MATERIALIZED (
        SELECT virtualtransaction, classid::bigint << 32 | objid::bigint AS key FROM pg_locks
        WHERE locktype = 'advisory' AND objsubid = 1 AND granted AND pid <> pg_backend_pid()
            AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
    ), presented AS (
        SELECT virtualtransaction, f.epoch FROM epoch_guard.fence f, unnest(f.verified) hash, held
        WHERE f.scope = $1 AND key = epoch_guard.mark(hash)
        UNION ALL
        SELECT virtualtransaction, -plain.key FROM held plain JOIN held marked USING (virtualtransaction)
        WHERE marked.key = epoch_guard.mark(int8send(plain.key) || convert_to($1, 'UTF8'))
    )
    SELECT ARRAY(SELECT virtualtransaction FROM presented GROUP BY 1 HAVING max(presented.epoch) < $2)
$$;

-- Hashes bytes to an advisory lock key that is specific to this guard. Here and in announce_first(),
-- every name is schema-qualified, because admit_known() sets no search_path.
CREATE FUNCTION epoch_guard.mark(value bytea) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT pg_catalog.hashtextextended(pg_catalog.encode(value, 'hex') COLLATE pg_catalog."C",
        'epoch_guard.fence'::pg_catalog.regclass::bigint)
$$;

-- Takes the mark's advisory lock until the transaction ends, and returns whether it did. The setting
-- epochd.marks lists the transaction's latest marks. All transactions share the server's lock table, so
-- after every 64 marks this checks pg_locks, and stops announcing if the table is half full.
CREATE FUNCTION epoch_guard.announce(mark bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    marks text[] := string_to_array(current_setting('epochd.marks', true), ' ');
BEGIN
    IF marks = '{full}' OR mark::text = ANY (marks) THEN
        RETURN false;
    ELSIF cardinality(marks) >= 64 THEN
        IF 2 * (SELECT count(*) FROM pg_locks) > current_setting('max_connections')::bigint
            * current_setting('max_locks_per_transaction')::bigint THEN
            RETURN set_config('epochd.marks', 'full', true) IS NULL;
        END IF;
        marks := '{}';
    END IF;
    PERFORM set_config('epochd.marks', array_to_string(marks || mark::text, ' '), true);
    RETURN pg_try_advisory_xact_lock_shared(mark);
END $$;

-- A cheaper form of announce() for a transaction that has written nothing yet. In any other
-- transaction, it returns false. Each admission writes or locks a row, so this must be the
-- transaction's first admission, and there is no need to count the transaction's marks.
CREATE FUNCTION epoch_guard.announce_first(mark bigint) RETURNS boolean LANGUAGE sql AS $$
    SELECT CASE WHEN pg_catalog.pg_current_xact_id_if_assigned() IS NULL
        THEN pg_catalog.pg_try_advisory_xact_lock_shared(mark) ELSE false END
$$;
