-- Inserters: roles that may add rows to a protected table without a grant, such as a scheduler of tasks.
--
-- Invariant: a login that can call admit() never inserts without an admission. The guard cannot tell such a
-- login's bare insert from a replaced worker that brings a deleted row back. Only session_user counts,
-- because a worker can change current_user with SET ROLE or a SECURITY DEFINER function. Memberships change,
-- so each insert checks them.
--
-- The inserters are an argument in the condition of the table's insert trigger, so partitions and dumps get
-- them with that trigger. They are names, so that a dump restores on a server that lacks a role. The update
-- and delete triggers have no inserters. One of them also fires for an upsert that finds its row, and for a
-- row that moves to another partition.

-- The WHEN condition of the insert trigger of a table with inserters. Like require_admission(), it never
-- returns true.
CREATE FUNCTION epoch_guard.require_inserter(inserters text[], prefix text, rest text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    row_scope CONSTANT text := prefix || rest;
BEGIN
    IF row_scope IS NULL OR NOT EXISTS (SELECT FROM unnest(inserters) inserter
        WHERE pg_has_role(session_user, to_regrole(quote_ident(inserter)), 'MEMBER')) THEN
        RETURN epoch_guard.require_admission(prefix, rest, rest, 0);
    ELSIF NOT epoch_guard.can_admit(session_user) THEN
        -- is_exempt() also records the scope for an override.
        IF NOT epoch_guard.is_exempt(row_scope) THEN
            -- No worker could ever change a row whose scope cannot be acquired.
            PERFORM epoch_guard.require_name('scope', row_scope, 512);
        END IF;
    ELSIF NOT EXISTS (SELECT FROM epoch_guard.admitted WHERE scope = row_scope) THEN
        PERFORM epoch_guard.refuse('PERMISSION_DENIED', 'not_admitted',
            format('this transaction has not admitted the row''s scope %s, and the login %I does not count as '
                || 'an inserter, because it can call admit()', epoch_guard.shown(row_scope), session_user),
            'admit the scope first in the same transaction, or log in as an inserter that is neither a writer '
                || 'nor a superuser; SET ROLE is not enough',
            jsonb_build_object('operation', 'write', 'scope', left(row_scope, 512)))
        WHERE NOT epoch_guard.is_exempt(row_scope);
    END IF;
    RETURN false;
END $$;

-- Whether a role can call admit(), if need be after SET ROLE. That includes superusers and the guard's owner.
CREATE FUNCTION epoch_guard.can_admit(role name) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN has_function_privilege(role, 'epoch_guard.admit'::regproc, 'EXECUTE') OR EXISTS (
        SELECT FROM pg_proc, aclexplode(proacl) a WHERE oid = 'epoch_guard.admit'::regproc
            AND pg_has_role(role, nullif(a.grantee, 0), 'MEMBER'));
END $$;

-- Returns why a name cannot be an inserter, or NULLs if it can.
CREATE FUNCTION epoch_guard.inserter_problem(inserter text, OUT problem text, OUT next_step text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    is_superuser CONSTANT boolean := (SELECT rolsuper FROM pg_roles WHERE rolname::text = inserter);
BEGIN
    IF is_superuser IS NULL AND lower(inserter) = 'public' THEN
        problem := 'includes the workers, so a replaced worker could bring a deleted row back';
        next_step := 'name the roles that add rows';
    ELSIF is_superuser IS NULL THEN
        problem := 'is not a role';
        next_step := 'call protect() with the role''s current name, as pg_roles shows it, without double quotes';
    ELSIF epoch_guard.can_admit(inserter::name) THEN
        problem := CASE WHEN is_superuser THEN 'is a superuser' ELSE 'can call admit()' END
            || ', so the guard cannot tell it from a replaced worker that brings a deleted row back';
        next_step := 'add rows under a login of its own, which is no member of a writer or of the guard''s owner';
    END IF;
END $$;

-- Returns the inserters that protect() was given, sorted and without repeats, or refuses them.
CREATE FUNCTION epoch_guard.checked_inserters(inserters text[]) RETURNS text[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF inserters IS NULL THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'inserters', 'the array of inserters is NULL',
            'give role names, as in ARRAY[''scheduler''], or ''{}'' for none');
    END IF;
    PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'inserters',
        format('the inserter %s %s', epoch_guard.shown(inserter), problem), next_step)
    FROM unnest(inserters) inserter, epoch_guard.inserter_problem(inserter) WHERE problem IS NOT NULL;
    RETURN ARRAY(SELECT DISTINCT inserter COLLATE "C" FROM unnest(inserters) inserter ORDER BY 1);
END $$;

-- Returns the inserters of an insert trigger. They are the first text in single quotes in its definition,
-- outside of names in double quotes. pg_get_triggerdef() waits for a lock on the table, so pg_depend is read first.
CREATE FUNCTION epoch_guard.inserters_of(trigger oid) RETURNS text[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $$
    SELECT CASE WHEN EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_trigger'::regclass AND objid = $1
        AND refclassid = 'pg_proc'::regclass AND refobjid = 'epoch_guard.require_inserter'::regproc)
    THEN replace(substring(pg_get_triggerdef($1) FROM '^(?:[^''"]|"[^"]*")*''((?:[^'']|'''')*)''::'), '''''', '''')::text[]
    ELSE '{}' END
$$;
