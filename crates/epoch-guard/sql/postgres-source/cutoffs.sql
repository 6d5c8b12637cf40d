-- Noticing that the database may have lost fences: after a restore, a copy, a crash or a promotion.
--
-- Invariant: after such an event, the guard raises a cutoff before it admits a write, and no
-- rollback undoes that. A certificate from before the cutoff needs a proof (challenge.sql).
-- Otherwise a replaced holder would pass, because its successor's fence is gone.
--
-- A cutoff is a time in milliseconds since 1970. This file has those of the whole database, and
-- arrivals.sql those of single tables. For events that leave no trace here, see reseed.sql.

-- The cutoff after a dump, a copy or logical replication. This and the next two are sequences,
-- because a refusal rolls its transaction back, and the cutoff must stay.
CREATE SEQUENCE epoch_guard.copy_cutoff MINVALUE 0;

-- The cutoff after a crash, a base backup or a promotion. The setting trust_failover ignores it.
CREATE SEQUENCE epoch_guard.recovery_cutoff MINVALUE 0;

-- The start_id() for which both are up to date, or 0 after expect_cutoff().
CREATE SEQUENCE epoch_guard.checked_start MINVALUE -9223372036854775808;

-- An unlogged table survives a clean restart, but no crash, base backup or promotion. This table
-- and the next have no key, so that a stalled transaction's row makes nobody wait.
CREATE UNLOGGED TABLE epoch_guard.witness (copy_id bigint NOT NULL);

-- Where the guard has run before.
CREATE TABLE epoch_guard.lineage (copy_id bigint NOT NULL, timeline text);

-- The latest cutoff of any scope, to which challenges and proofs refer. A table's dump brings its
-- triggers along, and nobody calls protect(), so writers look for arrivals too.
CREATE FUNCTION epoch_guard.cutoff(config epoch_guard.config) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    IF epoch_guard.examine_triggers('{}') THEN
        -- As in note_tables(), but no writer waits for another that is doing the same.
        UPDATE epoch_guard.config c SET generation = c.generation + 1
        WHERE c.single = (SELECT free.single FROM epoch_guard.config free FOR UPDATE SKIP LOCKED);
    END IF;
    RETURN greatest(
        epoch_guard.database_cutoff(config), pg_sequence_last_value('epoch_guard.arrival_cutoff'));
END $$;

-- The cutoff of one scope. Call it after cutoff(). If only an override has written in the scope, its
-- rows have arrived without a fence too, unless a reseed has followed.
CREATE FUNCTION epoch_guard.scope_cutoff(scope text, config epoch_guard.config) RETURNS bigint
LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN
    RETURN greatest(
        epoch_guard.last_cutoff(config.trust_failover),
        (SELECT max(s.cutoff) FROM epoch_guard.seen_trigger s
            WHERE s.cutoff > 0 AND starts_with(scope, s.prefix)),
        (SELECT epoch_guard.to_ms(f.raised_at) FROM epoch_guard.fence f
            WHERE f.scope = scope AND f.origin = 'override'
                AND epoch_guard.to_ms(f.raised_at) > coalesce(config.floor_epoch >> 10, 0)));
END $$;

-- The cutoff of the whole database; 0 if there is none. The first call after an event sets it.
CREATE FUNCTION epoch_guard.database_cutoff(config epoch_guard.config) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    checked CONSTANT bigint := pg_sequence_last_value('epoch_guard.checked_start');
    due regclass;
    ms bigint;
BEGIN
    IF checked IS DISTINCT FROM epoch_guard.start_id() THEN
        ms := epoch_guard.to_ms(clock_timestamp() + config.skew);
        due := epoch_guard.cutoff_due();
        IF checked = 0 THEN
            -- While rows keep coming, it moves in steps, so that a challenge can be answered.
            ms := ms / 5000 * 5000 + 5000;
            due := CASE WHEN ms <> epoch_guard.last_cutoff(true) THEN due END;
        ELSIF (epoch_guard.copy_id(), epoch_guard.timeline_if_known())
            IN (SELECT * FROM epoch_guard.lineage) THEN
            -- Without a promotion, the fences were lost before the server started.
            ms := epoch_guard.to_ms(pg_postmaster_start_time() + config.skew);
        END IF;
        PERFORM epoch_guard.raise_cutoff(due, ms) WHERE due IS NOT NULL;
        PERFORM setval('epoch_guard.checked_start', epoch_guard.start_id());
    END IF;
    RETURN epoch_guard.last_cutoff(config.trust_failover);
END $$;

-- The sequence whose cutoff the next writer has to raise; NULL if nothing has happened.
CREATE FUNCTION epoch_guard.cutoff_due() RETURNS regclass LANGUAGE plpgsql AS $$
DECLARE
    checked CONSTANT bigint := (SELECT last_value FROM epoch_guard.checked_start);
BEGIN
    IF checked = epoch_guard.start_id() OR checked <> 0
        AND EXISTS (SELECT FROM epoch_guard.witness WHERE copy_id = epoch_guard.copy_id()) THEN
        RETURN NULL;
    ELSIF checked <> 0 AND epoch_guard.copy_id() IN (SELECT copy_id FROM epoch_guard.lineage) THEN
        RETURN 'epoch_guard.recovery_cutoff';
    END IF;
    RETURN 'epoch_guard.copy_cutoff';
END $$;

-- The database's cutoff as it is stored, without looking for a new event.
CREATE FUNCTION epoch_guard.last_cutoff(trust_failover boolean DEFAULT false) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN greatest(0, pg_sequence_last_value('epoch_guard.copy_cutoff'),
        CASE WHEN NOT trust_failover THEN pg_sequence_last_value('epoch_guard.recovery_cutoff') END);
END $$;

-- Each new cutoff is above all before, whatever the clocks say, so no earlier proof counts.
CREATE FUNCTION epoch_guard.raise_cutoff(kind regclass, ms bigint) RETURNS bigint
LANGUAGE sql AS $$
    SELECT setval(kind, greatest(ms, epoch_guard.last_cutoff() + 1, r.cutoff + 1, a.last_value + 1))
    FROM epoch_guard.last_reseed r, epoch_guard.arrival_cutoff a
$$;

-- Rows have come from another database, whose fences this one lacks. That database may still be in
-- use, so the next writer here sets the cutoff.
CREATE FUNCTION epoch_guard.expect_cutoff() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM setval('epoch_guard.checked_start', 0) FROM epoch_guard.checked_start WHERE last_value <> 0;
END $$;

-- Lets the next clean restart pass without a new cutoff. Call it after cutoff().
CREATE FUNCTION epoch_guard.leave_witness() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM epoch_guard.witness WHERE copy_id = epoch_guard.copy_id()) THEN
        INSERT INTO epoch_guard.witness VALUES (epoch_guard.copy_id());
        INSERT INTO epoch_guard.lineage
        SELECT epoch_guard.copy_id(), epoch_guard.timeline_if_known()
        EXCEPT SELECT * FROM epoch_guard.lineage;
    END IF;
END $$;

-- A new guard has no fences. If rows were written before it, the grants that have ended by now must
-- not pass.
CREATE PROCEDURE epoch_guard.begin_anew() LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT epoch_guard.leave_witness(), setval('epoch_guard.checked_start', epoch_guard.start_id());
    SELECT epoch_guard.raise_cutoff('epoch_guard.copy_cutoff', epoch_guard.to_ms(clock_timestamp()))
    WHERE EXISTS (
        -- Lower oids are the system's.
        SELECT FROM pg_class
        WHERE CASE WHEN relkind = 'r' AND oid >= 16384 AND relnamespace <> 'epoch_guard'::regnamespace
            THEN pg_relation_size(oid) > 0 END);
    SELECT epoch_guard.expect_cutoff() WHERE EXISTS (SELECT FROM pg_subscription_rel);
$$;

-- Differs in a restored dump, a copied database and a logical replica: each writes the row anew.
-- It cannot change during a connection, so IMMUTABLE lets a cached plan keep the value.
CREATE FUNCTION epoch_guard.copy_id() RETURNS bigint LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN hashtextextended(concat_ws(' ',
        (SELECT oid FROM pg_database WHERE datname = current_database()),
        'epoch_guard.fence'::regclass::oid,
        (SELECT xmin FROM epoch_guard.migration WHERE version = 1)), 0);
END $$;

-- Also differs after each start of the server, and on each standby. IMMUTABLE as above.
CREATE FUNCTION epoch_guard.start_id() RETURNS bigint
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN hashtextextended(
        encode(timestamptz_send(pg_postmaster_start_time()), 'hex'), epoch_guard.copy_id());
END $$;

-- NULL where a managed service refuses to tell.
CREATE FUNCTION epoch_guard.timeline_if_known() RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN epoch_guard.timeline();
EXCEPTION WHEN OTHERS THEN
    RETURN NULL;
END $$;
