-- Installs epochd's guard, or upgrades it. A second run changes nothing.
--
-- `epochctl guard sql` prints this file, with the guard's other files in place of the lines `\ir FILE`.
DO $install$
DECLARE
    latest CONSTANT integer := 22;
    callers_role CONSTANT text := current_setting('role');
    callers_check CONSTANT text := current_setting('check_function_bodies');
    -- The version that this script has found, or 0 if there was no guard.
    installed integer := 0;
    -- The tables, sequences, types and views whose statements an upgrade runs.
    due text[];
    command text;
BEGIN
    PERFORM pg_advisory_xact_lock(hashtext('epoch_guard install'));

    IF to_regclass('epoch_guard.migration') IS NOT NULL THEN
        -- What an upgrade creates must belong to the guard's owner.
        PERFORM set_config('role', pg_get_userbyid(relowner), true)
        FROM pg_class WHERE oid = to_regclass('epoch_guard.migration');
        IF NOT EXISTS (SELECT FROM epoch_guard.migration) AND to_regproc('epoch_guard.refill') IS NOT NULL THEN
            CALL epoch_guard.refill();
        END IF;
        installed := (SELECT coalesce(max(version), 0) FROM epoch_guard.migration);
        IF installed < 6 THEN
            RAISE 'the guard is incomplete: it is at version %', installed USING HINT =
                'If it has no fences, run DROP SCHEMA epoch_guard CASCADE, and repeat this. '
                'Otherwise complete it first, with `epochctl guard install` of version 0.2.0.';
        ELSIF installed > latest THEN
            RAISE 'the guard is at version %, and this script is for version %', installed, latest
                USING HINT = 'Use the script of a newer epochctl.';
        ELSIF installed = latest THEN
            PERFORM set_config('role', callers_role, true);
            RETURN;
        ELSIF installed < 21 THEN
            -- Only from version 21 on may writers go on during the upgrade. An open transaction keeps running
            -- the functions that it has cached, and those of an earlier version may ignore the floors.
            LOCK epoch_guard.config, epoch_guard.fence;
        END IF;
        INSERT INTO epoch_guard.migration SELECT generate_series(installed + 1, latest), false;
    ELSIF to_regnamespace('epoch_guard') IS NULL THEN
        -- The role that creates the guard owns it.
        CREATE SCHEMA epoch_guard;
    ELSIF EXISTS (SELECT FROM pg_depend
        WHERE refclassid = 'pg_namespace'::regclass AND refobjid = to_regnamespace('epoch_guard') AND deptype = 'n'
    ) THEN
        RAISE 'the schema epoch_guard is not empty'
            USING HINT = 'The guard sets all privileges in its schema. Give it an empty one.';
    END IF;

    -- What each version has added, and the views that it has changed. An upgrade leaves the others
    -- alone, because their statements would lock out the writers.
    due := ARRAY(SELECT unnest(names::text[]) FROM (VALUES
        (7, '{excess_privileges}'),
        (8, '{witness, lineage, copy_cutoff, recovery_cutoff, checked_start, proof, last_reseed}'),
        (9, '{patience}'),
        (10, '{generation}'),
        (11, '{maintainer, overridden, overrides, opened}'),
        (13, '{call, calls, used_proof}'),
        (15, '{insert_triggers, seen_trigger, unseen_triggers, arrival_cutoff, examined_triggers}'),
        (15, '{protected_tables, outdated_tables}'),
        (16, '{ledger_probe}'),
        (17, '{forget_rule, floor, floor_epoch_bound, floor_incarnation_bound, newest_epoch}'),
        (17, '{sweep_pass, next_sweep_ms, settings}'),
        (18, '{addend, comb_entry}'),
        (19, '{failure}'),
        (20, '{birth, protected_name, commit_request, open_batch, admitted, cache_key}'),
        (21, '{next_root, former_root}'),
        (22, '{swept_tables, open_tables, event_trigger}')
    ) changes (version, names) WHERE version > installed);

    -- A function may call functions that are defined later, so its body cannot be checked yet.
    SET LOCAL check_function_bodies = off;

-- Privileges and settings.
\ir privileges.sql
\ir config.sql
\ir time.sql

-- The path of a write: through the fence, and into a protected table.
\ir fence.sql
\ir admit.sql
\ir at_once.sql
\ir intents.sql
\ir protect.sql
\ir names.sql
\ir templates.sql
\ir inserters.sql
\ir overrides.sql
\ir override_batches.sql
\ir refusals.sql
\ir at_commit.sql

-- Verification of certificates.
\ir jws.sql
\ir certificates.sql
\ir trust.sql
\ir ed25519.sql
\ir combs.sql

-- Ending the transaction of a replaced holder that keeps the fence locked.
\ir stalled_holders.sql

-- Recovery after the database may have lost fences.
\ir cutoffs.sql
\ir arrivals.sql
\ir challenge.sql
\ir reseed.sql

-- The ledger, which only gateways use.
\ir ledger.sql
\ir failures.sql

-- Deletion of expired rows and unused scopes.
\ir forgetting.sql
\ir sweep.sql

-- Operating the guard.
\ir status.sql
\ir repair.sql
\ir versions.sql
\ir upgrade_helpers.sql

    IF installed = 0 THEN
        -- ALTER DEFAULT PRIVILEGES must not make a role a gateway, or let it read the intents' outcomes.
        FOR command IN
            SELECT DISTINCT format('REVOKE ALL ON %s FROM %s', target,
                CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
            FROM epoch_guard.objects, aclexplode(acl) WHERE grantee <> owner
        LOOP
            EXECUTE command;
        END LOOP;
        CALL epoch_guard.refill();
    ELSE
\ir upgrade.sql
    END IF;
    CALL epoch_guard.set_privileges();
    CALL epoch_guard.add_event_trigger(is_automatic => true);

    -- A migration tool may go on in this transaction.
    PERFORM set_config('check_function_bodies', callers_check, true), set_config('role', callers_role, true);
END $install$;
