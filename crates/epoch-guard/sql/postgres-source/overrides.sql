-- Writes without a certificate: a maintainer's override, and logical replication.
--
-- Invariant: is_exempt() is the only exception that the row triggers make. An override counts only
-- through its row in `overridden`, so its changes cannot commit without that record.

-- The roles given to allow_override().
-- By name, so that a dump restores on a server without the role.
CREATE TABLE epoch_guard.maintainer (role name PRIMARY KEY);

-- One row for each transaction that was let through without a certificate. None is ever deleted.
CREATE TABLE epoch_guard.overridden (
    transaction xid8 NOT NULL DEFAULT pg_current_xact_id(),
    at timestamptz NOT NULL DEFAULT clock_timestamp(),
    role name NOT NULL DEFAULT session_user,
    reason text NOT NULL,
    PRIMARY KEY (transaction, at)
);

-- What `epochctl guard overrides` shows. Read-only, as `fences` is.
CREATE VIEW epoch_guard.overrides AS
    SELECT at, role, reason FROM epoch_guard.overridden, (SELECT) read_only;

-- Lets a role and its members call override(), or no longer.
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
    -- Here current_user is the guard's owner.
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
    -- Writers queue behind each try. Between two, a stalled holder's successor can go on.
    WHILE pause_writers LOOP
        BEGIN
            LOCK epoch_guard.fence IN EXCLUSIVE MODE;
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_sleep(0.5);
        END;
    END LOOP;
END $$;

-- Whether this transaction may change rows without an admission: it has called override(), or it is
-- a subscription's worker. `scope` is NULL if the question is not about one scope.
CREATE FUNCTION epoch_guard.is_exempt(scope text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    IF EXISTS (SELECT FROM epoch_guard.overridden o
        WHERE o.transaction = pg_current_xact_id() AND age(o.xmin) <= 0) THEN
        -- Nobody can hold a longer scope.
        PERFORM epoch_guard.override_scope(scope) WHERE octet_length(scope) <= 512;
        RETURN true;
    ELSIF current_setting('session_replication_role') = 'replica'
        AND EXISTS (SELECT FROM pg_stat_subscription WHERE pid = pg_backend_pid()) THEN
        PERFORM epoch_guard.expect_cutoff();
        RETURN true;
    END IF;
    RETURN false;
END $$;

-- An override is a write like any other: it waits for the holder's transaction, and moves the
-- revision on. A scope without a fence gets one below every grant, and the floors still bind it.
--
-- It has locked a row by now, and a holder locks the fence first. So it gives way as soon as anyone
-- waits for it, before PostgreSQL can pick the holder as the victim of a deadlock.
CREATE FUNCTION epoch_guard.override_scope(scope text) RETURNS void
LANGUAGE plpgsql SET lock_timeout = 200 AS $$
#variable_conflict use_variable
BEGIN
    -- As in note_protect().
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
