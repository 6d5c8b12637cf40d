-- Writes without a certificate: a maintainer's override, and logical replication.
--
-- Invariant: is_exempt() is the only exception that the row triggers make, besides inserters.sql. An
-- override counts only through its row in `overridden`, so its changes cannot commit without that record.

-- The roles given to allow_override(). They are stored by name, so that a dump restores on a server
-- that lacks the role.
CREATE TABLE epoch_guard.maintainer (role name PRIMARY KEY);

-- The audit log of overrides, with one row for each call of override(). Rows are never deleted.
CREATE TABLE epoch_guard.overridden (
    transaction xid8 NOT NULL DEFAULT pg_current_xact_id(),
    at timestamptz NOT NULL DEFAULT clock_timestamp(),
    role name NOT NULL DEFAULT session_user,
    reason text NOT NULL,
    PRIMARY KEY (transaction, at)
);

-- The view that `epochctl guard overrides` shows. The second FROM item makes it read-only.
CREATE VIEW epoch_guard.overrides AS
    SELECT at, role, reason FROM epoch_guard.overridden, (SELECT) read_only;

-- Lets a role and its members call override(). With `allowed` false, withdraws that right.
CREATE FUNCTION epoch_guard.allow_override(maintainer regrole, allowed boolean DEFAULT true)
RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM epoch_guard.maintainer WHERE role = pg_get_userbyid($1);
    INSERT INTO epoch_guard.maintainer SELECT pg_get_userbyid($1) WHERE allowed;
$$;

-- Lets this transaction change protected rows without a certificate. With `pause_writers`, it waits
-- for every admitted transaction, and keeps new ones out until it ends.
CREATE FUNCTION epoch_guard.override(reason text, pause_writers boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- Under SECURITY DEFINER, current_user is the guard's owner, and session_user is the caller.
    IF NOT EXISTS (
        SELECT FROM pg_roles WHERE pg_has_role(session_user, oid, 'MEMBER')
            AND (rolname = current_user OR rolname IN (SELECT role FROM epoch_guard.maintainer))
    ) THEN
        PERFORM epoch_guard.refuse('PERMISSION_DENIED', 'override',
            format('the role %I may not write without a certificate', session_user),
            'have the guard''s owner run `epochctl guard install --maintainer ROLE`');
    ELSIF (reason ~ '\S' AND length(reason) <= 4096) IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'reason',
            'the reason is empty, or longer than 4,096 characters', 'say why the rows are changed');
    END IF;
    INSERT INTO epoch_guard.overridden (reason) VALUES (reason) ON CONFLICT DO NOTHING;
    PERFORM set_config('epochd.override_batches', epoch_guard.batches()::text, true);
    IF pause_writers THEN
        PERFORM epoch_guard.pause_writers();
    END IF;
END $$;

-- Waits for every admitted transaction, and keeps new ones out. Each try for the lock makes new writers
-- wait, and between tries a successor can end a stalled holder's transaction. The tries get longer, so
-- that long transactions end during one, and PostgreSQL looks for a deadlock.
CREATE FUNCTION epoch_guard.pause_writers() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    lock_timeout CONSTANT text := current_setting('lock_timeout');
    until CONSTANT timestamptz := epoch_guard.end_of_wait();
    wait interval := '200 ms';
BEGIN
    LOOP
        IF EXISTS (SELECT FROM pg_locks WHERE relation = 'epoch_guard.fence'::regclass AND granted
            AND mode <> 'AccessShareLock' AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) THEN
            RAISE deadlock_detected USING MESSAGE = 'a writer waits for this transaction, so the pause gives way',
                HINT = 'Call override(REASON, pause_writers => true) before the transaction locks a table or a row.';
        END IF;
        BEGIN
            PERFORM epoch_guard.limit_wait(wait, until);
            LOCK epoch_guard.fence IN EXCLUSIVE MODE;
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_sleep(date_part('epoch', least(wait / 2, until - clock_timestamp())));
            wait := greatest(2 * wait, current_setting('deadlock_timeout')::interval * 1.5);
            IF clock_timestamp() >= until THEN
                RAISE lock_not_available USING MESSAGE = 'the pause has timed out, waiting for an open write',
                    HINT = 'Find it in pg_stat_activity, or set a longer lock_timeout. The default here is a minute.';
            END IF;
        END;
    END LOOP;
    PERFORM set_config('lock_timeout', lock_timeout, true);
END $$;

-- The time at which an override's wait fails: after the caller's lock_timeout, or else after a minute.
CREATE FUNCTION epoch_guard.end_of_wait() RETURNS timestamptz LANGUAGE sql AS $$
    SELECT clock_timestamp() + coalesce(nullif(current_setting('lock_timeout')::interval, '0'), '1 minute')
$$;

CREATE FUNCTION epoch_guard.limit_wait(wait interval, until timestamptz) RETURNS text LANGUAGE sql AS $$
    SELECT set_config('lock_timeout',
        greatest(1, epoch_guard.duration_ms(least(wait, until - clock_timestamp())))::text, true)
$$;

-- Whether this transaction has called override(). Every name is schema-qualified, because
-- require_admission() sets no search_path.
CREATE FUNCTION epoch_guard.is_overriding() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM epoch_guard.overridden o WHERE o.transaction OPERATOR(pg_catalog.=) pg_catalog.pg_current_xact_id()
        AND pg_catalog.age(o.xmin) OPERATOR(pg_catalog.<=) 0;
    RETURN FOUND;
END $$;

-- Returns whether this transaction may change rows without an admission, because it has called
-- override() or belongs to a subscription's worker. `scope` is NULL if the change is not about one
-- scope.
CREATE FUNCTION epoch_guard.is_exempt(scope text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    IF epoch_guard.is_overriding() THEN
        PERFORM epoch_guard.override_scope(scope);
        RETURN true;
    ELSIF current_setting('session_replication_role') = 'replica'
        AND EXISTS (SELECT FROM pg_stat_subscription WHERE pid = pg_backend_pid()) THEN
        PERFORM epoch_guard.expect_cutoff();
        RETURN true;
    END IF;
    RETURN false;
END $$;
