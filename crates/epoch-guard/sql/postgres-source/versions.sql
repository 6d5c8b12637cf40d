-- The guard's version, and the rows of a new guard.
--
-- Invariant: `migration` lists the installed versions without a gap. Clients rely on it to refuse a
-- guard that lacks what they need, or that has changed in a way that they do not know.

-- The guard's version, and all versions below it. A client refuses the schema if it finds an unknown
-- version that is marked as breaking.
CREATE TABLE epoch_guard.migration (
    version integer PRIMARY KEY,
    breaking boolean NOT NULL,
    applied_at timestamptz NOT NULL DEFAULT now(),
    -- This foreign key ensures that no version is skipped.
    previous integer GENERATED ALWAYS AS (nullif(version - 1, 0)) STORED
        REFERENCES epoch_guard.migration
);

-- Refuses a guard that the client cannot use. `known` is the version that the client needs. Libraries call
-- this with each write, so it sets no search_path, and every name is schema-qualified. It also saves a query
-- for the version 21 that they ask for, which every guard with this function has.
CREATE FUNCTION epoch_guard.require_version(known integer) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER AS $$
BEGIN
    PERFORM FROM epoch_guard.migration m WHERE m.breaking AND m.version OPERATOR(pg_catalog.>) known;
    IF FOUND OR known OPERATOR(pg_catalog.>) 21 THEN
        PERFORM epoch_guard.refuse('NOT_READY', 'version',
            pg_catalog.format('the guard is at version %s, and this client is for version %s',
                installed, known),
            CASE WHEN FOUND THEN 'upgrade the client' ELSE 'run `epochctl guard install`' END)
        FROM (SELECT pg_catalog.max(version) FROM epoch_guard.migration) m (installed)
        WHERE FOUND OR installed OPERATOR(pg_catalog.<) known;
    END IF;
    RETURN true;
END $$;

-- Inserts the initial rows of a new guard, or of one that was restored from a schema-only dump. Versions
-- 1 to 6 are marked as breaking.
CREATE PROCEDURE epoch_guard.refill() LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM epoch_guard.migration) THEN
        INSERT INTO epoch_guard.migration SELECT version, version <= 6 FROM generate_series(1, 22) version;
        INSERT INTO epoch_guard.config (database_id, timeline, intents_per_scope)
        VALUES (0, '', epoch_guard.unlimited());
        INSERT INTO epoch_guard.last_reseed DEFAULT VALUES;
        INSERT INTO epoch_guard.patience DEFAULT VALUES;
        PERFORM epoch_guard.store_comb(epoch_guard.negated_base());
        INSERT INTO epoch_guard.birth DEFAULT VALUES;
        PERFORM epoch_guard.leave_witness();
        PERFORM setval('epoch_guard.checked_start', epoch_guard.start_id());
        -- If the database already has rows, grants that have ended by now must not write. Oids below
        -- 16384 belong to the system's tables.
        PERFORM epoch_guard.raise_cutoff('epoch_guard.copy_cutoff', epoch_guard.to_ms(clock_timestamp()))
        WHERE EXISTS (SELECT FROM pg_class
            WHERE CASE WHEN relkind = 'r' AND oid >= 16384 AND relnamespace <> 'epoch_guard'::regnamespace
                THEN pg_relation_size(oid) > 0 END);
        PERFORM epoch_guard.expect_cutoff() WHERE EXISTS (SELECT FROM pg_subscription_rel);
    END IF;
    PERFORM epoch_guard.note_tables();
END $$;
