-- Writes without a certificate: a maintainer's override, and logical replication.
--
-- Invariant: is_exempt() is the only exception that the row triggers make. An override counts only
-- through its row in `overridden`, so its changes cannot commit without that record.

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
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = 500 AS $$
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
    -- Try the table lock repeatedly, with a time-out. Each try makes new writers wait. During the sleep
    -- between tries, a successor can end the transaction of a stalled holder.
    WHILE pause_writers LOOP
        BEGIN
            LOCK epoch_guard.fence IN EXCLUSIVE MODE;
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_sleep(0.5);
        END;
    END LOOP;
END $$;

-- Returns whether this transaction may change rows without an admission, because it has called
-- override() or belongs to a subscription's worker. `scope` is NULL if the change is not about one
-- scope.
CREATE FUNCTION epoch_guard.is_exempt(scope text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    IF EXISTS (SELECT FROM epoch_guard.overridden o
        WHERE o.transaction = pg_current_xact_id() AND age(o.xmin) <= 0) THEN
        -- A scope of more than 512 bytes can have no holder, so it needs no fence.
        PERFORM epoch_guard.override_scope(scope) WHERE octet_length(scope) <= 512;
        RETURN true;
    ELSIF current_setting('session_replication_role') = 'replica'
        AND EXISTS (SELECT FROM pg_stat_subscription WHERE pid = pg_backend_pid()) THEN
        PERFORM epoch_guard.expect_cutoff();
        RETURN true;
    END IF;
    RETURN false;
END $$;

-- Records an override's write in a scope. Like any write, it waits for the holder's transaction, and
-- raises the revision. A scope without a fence gets a fence below every grant, and the floors still
-- apply to that scope.
--
-- The override has already locked a data row, while a holder locks the fence first, so the two can
-- deadlock. The override therefore aborts as soon as anyone waits for it, before PostgreSQL can pick
-- the holder as the victim.
CREATE FUNCTION epoch_guard.override_scope(scope text) RETURNS void
LANGUAGE plpgsql SET lock_timeout = 200 AS $$
#variable_conflict use_variable
BEGIN
    -- Rows written before the guard's first fence may come from another database, so they need a
    -- cutoff.
    PERFORM epoch_guard.expect_cutoff() WHERE NOT EXISTS (SELECT FROM epoch_guard.fence);
    IF epoch_guard.is_sweep_due() THEN
        PERFORM epoch_guard.request_sweep();
    END IF;
    LOOP
        BEGIN
            INSERT INTO epoch_guard.fence AS f (scope, admitted_by, admitted_in, revision, verified_under,
                verified_until, verified, incarnation, epoch, raised_at, origin)
            VALUES (scope, pg_current_xact_id(), epoch_guard.now_ms(), 1, 0, clock_timestamp(), '{}',
                '00000000-0000-7000-8000-000000000000', 1, clock_timestamp(), 'override')
            ON CONFLICT ON CONSTRAINT fence_pkey DO UPDATE
            SET revision = f.revision + 1, admitted_by = excluded.admitted_by, admitted_in = excluded.admitted_in;
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            IF EXISTS (
                SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))
            ) THEN
                RAISE deadlock_detected USING
                    MESSAGE = format('a holder is writing in the scope %s, so the override gives way',
                        epoch_guard.shown(scope)),
                    HINT = 'Run the transaction again, or call override(REASON, pause_writers => true).';
            END IF;
        END;
    END LOOP;
END $$;
