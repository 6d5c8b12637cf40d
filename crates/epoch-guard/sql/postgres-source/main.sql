-- The whole PostgreSQL guard, in reading order. Start with README.md.
--
-- `psql -f main.sql` builds it in a scratch database. A real install runs the steps in ../postgres.
\set ON_ERROR_STOP on
BEGIN;
-- A function may call functions that are defined later, so its body cannot be checked yet.
-- scripts/guard-step checks the bodies afterwards.
SET LOCAL check_function_bodies = off;

-- The role that creates the guard owns it.
CREATE SCHEMA epoch_guard;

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
\ir templates.sql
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
\ir versions.sql
\ir upgrades.sql

CALL epoch_guard.set_privileges();

-- Insert the initial rows. Two columns of `config` have defaults that call functions which managed
-- services forbid. So refill() stores placeholders in those columns, and the UPDATE replaces them with
-- the defaults.
CALL epoch_guard.refill();
UPDATE epoch_guard.config SET database_id = DEFAULT, timeline = DEFAULT;
COMMIT;
