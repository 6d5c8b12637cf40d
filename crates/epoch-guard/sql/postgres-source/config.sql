-- The guard's settings and trusted keys, in one row.
--
-- Invariant: every change of `config` raises its `generation`. A fence caches verified certificates for
-- one generation only (fence.sql). Otherwise a certificate would keep passing after its key was
-- retired, or after the owner demanded more signatures.

-- Returns an id that differs in every restored dump and every copy of the database. This function and
-- timeline() come first because they are defaults of columns of `config`.
CREATE FUNCTION epoch_guard.database_id() RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (
        SELECT ('x' || left(encode(sha256(convert_to(concat_ws(' ',
            system_identifier, pg_database.oid, 'epoch_guard.fence'::regclass::oid
        ), 'UTF8')), 'hex'), 16))::bit(64)::bigint
        FROM pg_control_system(), pg_database WHERE datname = current_database()
    );
END $$;

-- Returns the WAL timeline, which changes with a point-in-time recovery or a promotion.
CREATE FUNCTION epoch_guard.timeline() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN left(pg_walfile_name(pg_current_wal_lsn()), 8);
END $$;

CREATE TABLE epoch_guard.config (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    -- The generation rises with each change of this row, which invalidates all cached certificates.
    generation bigint NOT NULL DEFAULT 1,
    -- These two columns are read only when a guard is upgraded from version 6.
    database_id bigint NOT NULL DEFAULT epoch_guard.database_id(),
    timeline text NOT NULL DEFAULT epoch_guard.timeline(),

    -- The settings that configure() changes.
    trust_failover boolean NOT NULL DEFAULT false,
    audience text CHECK (octet_length(audience) BETWEEN 1 AND 256),
    signatures integer NOT NULL DEFAULT 1 CHECK (signatures BETWEEN 1 AND 9),
    skew interval NOT NULL DEFAULT '30 seconds' CHECK (skew BETWEEN '0' AND '1 day'),
    max_future interval NOT NULL DEFAULT '24 hours' CHECK (max_future BETWEEN '0' AND '366 days'),
    intent_age interval NOT NULL DEFAULT '7 days' CHECK (intent_age BETWEEN '0' AND '100 years'),
    -- A new guard sets this to unlimited(). The column's default is still 10000, because an upgrade
    -- cannot alter the table while writers use it.
    intents_per_scope bigint NOT NULL DEFAULT 10000 CHECK (intents_per_scope >= 1),
    outcome_bytes integer NOT NULL DEFAULT 65536 CHECK (outcome_bytes >= 0),
    refusals bigint NOT NULL DEFAULT 10000 CHECK (refusals >= 0),

    -- The floor that a reseed sets (reseed.sql). An epoch of this incarnation that is below the floor
    -- passes only if it is listed in `reseeded`.
    floor_incarnation uuid,
    floor_epoch bigint,

    -- These columns hold the pin (cluster id and root key), and the payloads of the newest trust
    -- bundle and statement. The signatures of both lead back to the pin.
    cluster uuid,
    root bytea,
    bundle jsonb,
    statement jsonb,
    -- The bundle's keys by key id.
    keys jsonb NOT NULL DEFAULT '{}'
);

-- Returns the row of `config`. Raises NOT_READY until the owner has called pin().
CREATE FUNCTION epoch_guard.pinned_config() RETURNS epoch_guard.config LANGUAGE plpgsql AS $$
DECLARE
    config epoch_guard.config;
BEGIN
    SELECT * INTO config FROM epoch_guard.config c WHERE c.single;
    IF config.root IS NULL THEN
        PERFORM epoch_guard.refuse('NOT_READY', 'no_pin', 'the guard trusts no cluster yet',
            'have its owner run `epochctl guard install --pin PIN`, or epoch_guard.pin(PIN)');
    END IF;
    RETURN config;
END $$;

-- One row, whose xmin changes only if the guard's data is loaded anew. The table has no unique index, so
-- that pg_repack and its like, which give each row a new xmin, skip it. While the row has `first_xmin`,
-- copy_id() uses `inherited` instead: the xmin by which an upgraded guard was known before.
CREATE TABLE epoch_guard.birth (single boolean NOT NULL DEFAULT true, first_xmin xid, inherited xid);
CREATE INDEX ON epoch_guard.birth (single);
ALTER TABLE epoch_guard.birth REPLICA IDENTITY FULL;

-- A copy of `config.generation` that is cheaper for a write to read. It is set just before a change of
-- `config` commits. If that commit fails, the copy differs from the column, and writes take the slow
-- path.
CREATE SEQUENCE epoch_guard.generation;

CREATE FUNCTION epoch_guard.publish_generation() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- Do nothing if the trigger fires for another table. Default privileges can let any role attach
    -- this function to a table that the role owns. That table's column types could then run the role's
    -- code with the rights of the guard's owner.
    IF TG_RELID = 'epoch_guard.config'::regclass THEN
        PERFORM setval('epoch_guard.generation', NEW.generation);
        PERFORM epoch_guard.make_durable();
    END IF;
    RETURN NULL;
END $$;

CREATE CONSTRAINT TRIGGER publish_generation AFTER INSERT OR UPDATE ON epoch_guard.config
    INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION epoch_guard.publish_generation();
ALTER TABLE epoch_guard.config ENABLE ALWAYS TRIGGER publish_generation;

-- The setting `patience`: how long a successor waits for a stalled holder (stalled_holders.sql). It has
-- its own table, because an upgrade cannot alter `config` while writers use it.
CREATE TABLE epoch_guard.patience (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    patience interval NOT NULL DEFAULT '3 seconds' CHECK (patience BETWEEN '10 ms' AND '1 day')
);

-- The value of `intents_per_scope` that stands for no limit.
CREATE FUNCTION epoch_guard.unlimited() RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT 9223372036854775807
$$;

-- Each setting, with the text that configure() shows for a bad value.
CREATE VIEW epoch_guard.settings AS
    SELECT s.* FROM epoch_guard.config, epoch_guard.patience, LATERAL (VALUES
        ('audience', audience, 'a name of up to 256 bytes, or nothing'),
        ('signatures', signatures::text, 'a number from 1 to 9'),
        ('skew', skew::text, 'a duration of up to a day'),
        ('max_future', max_future::text, 'a duration of up to 366 days'),
        ('intent_age', intent_age::text, 'a duration of up to 100 years'),
        ('intents_per_scope', coalesce(nullif(intents_per_scope, epoch_guard.unlimited())::text, 'unlimited'),
            'a number from 1, or unlimited'),
        ('outcome_bytes', outcome_bytes::text, 'a size, such as 65536 or 64kB'),
        ('refusals', refusals::text, 'a number from 0'),
        ('trust_failover', trust_failover::text, 'true or false'),
        ('patience', patience.patience::text, 'a duration from 10 ms to a day')
    ) s (name, value, allowed);

-- Changes one setting. The tables' CHECK constraints enforce the ranges.
CREATE FUNCTION epoch_guard.configure(name text, value text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    allowed text;
BEGIN
    name := replace(lower(btrim(name)), '-', '_');
    value := nullif(epoch_guard.trimmed(value), '');
    SELECT s.allowed INTO allowed FROM epoch_guard.settings s WHERE s.name = name;
    IF NOT FOUND THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'setting',
            format('there is no setting %s', epoch_guard.shown(name)),
            'use one of ' || (SELECT string_agg(s.name, ', ') FROM epoch_guard.settings s));
    END IF;
    IF name = 'outcome_bytes' THEN
        value := pg_size_bytes(regexp_replace(value, '([km])i?b?$', E'\\1B', 'i'));
    ELSIF name = 'intent_age' THEN
        PERFORM epoch_guard.reschedule_sweep();
    ELSIF name = 'intents_per_scope' AND lower(value) = 'unlimited' THEN
        value := epoch_guard.unlimited();
    ELSIF name IN ('intents_per_scope', 'refusals') THEN
        value := translate(value, '_,', '');
    ELSIF name = 'patience' THEN
        UPDATE epoch_guard.patience p SET patience = value::interval WHERE p.single;
        RETURN;
    END IF;
    EXECUTE format('UPDATE epoch_guard.config SET generation = generation + 1, %1$I = %2$L
        WHERE %1$I IS DISTINCT FROM %2$L', name, value);
    PERFORM epoch_guard.require_rules_outlast_intents() WHERE name = 'intent_age';
EXCEPTION WHEN data_exception OR integrity_constraint_violation THEN
    PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'setting',
        format('the setting %s cannot be %s', name, epoch_guard.shown(value)), 'give ' || allowed);
END $$;
