-- The whole PostgreSQL guard, in reading order. Start with README.md.
--
-- `psql -f main.sql` builds it in a scratch database. A real install runs the steps in ../postgres.
\set ON_ERROR_STOP on
BEGIN;
-- Callers stand before the functions that they call. scripts/guard-step checks the bodies afterwards.
SET LOCAL check_function_bodies = off;

-- The role that creates the guard owns it.
CREATE SCHEMA epoch_guard;

-- Who may use what, and the settings.
\ir privileges.sql
\ir config.sql
\ir time.sql

-- The way of a write: past the fence, and into a protected table.
\ir fence.sql
\ir admit.sql
\ir at_once.sql
\ir intents.sql
\ir protect.sql
\ir templates.sql
\ir overrides.sql
\ir refusals.sql

-- Why a certificate is believed.
\ir certificates.sql
\ir jws.sql
\ir trust.sql
\ir ed25519.sql
\ir combs.sql

-- When a replaced holder keeps the fence locked.
\ir stalled_holders.sql

-- When the database may have lost fences.
\ir cutoffs.sql
\ir arrivals.sql
\ir challenge.sql
\ir reseed.sql

-- For gateways only.
\ir ledger.sql
\ir failures.sql
\ir guessed_intents.sql
\ir guessed_headers.sql

-- Why the tables do not grow without end.
\ir forgetting.sql
\ir sweep.sql

-- Operating the guard.
\ir status.sql
\ir versions.sql
\ir upgrades.sql

CALL epoch_guard.set_privileges();

-- The initial rows. refill() leaves two columns empty, because managed services refuse their defaults.
CALL epoch_guard.refill();
UPDATE epoch_guard.config SET database_id = DEFAULT, timeline = DEFAULT;
COMMIT;
