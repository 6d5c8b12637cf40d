-- Detects that the database may have lost fences, by a restore, a copy, a crash or a promotion.
--
-- Invariant: after such an event, the guard raises a cutoff before it admits a write, and no
-- rollback undoes that. A certificate from before the cutoff needs a proof (challenge.sql).
-- Otherwise a replaced holder would pass, because its successor's fence is gone.
--
-- A cutoff is a time in milliseconds since 1970. This file has the cutoffs for the whole database, and
-- arrivals.sql has the cutoffs for single tables. For events that leave no trace here, see reseed.sql.

-- The cutoff after a restored dump, a copy or logical replication. It is a sequence, as are the next
-- two objects, because its value must survive the rollback of a refused write.
CREATE SEQUENCE epoch_guard.copy_cutoff MINVALUE 0;

-- The cutoff after a crash, a base backup or a promotion. It is ignored if the setting
-- trust_failover is on.
CREATE SEQUENCE epoch_guard.recovery_cutoff MINVALUE 0;

-- The start_id() for which copy_cutoff and recovery_cutoff are up to date, or 0 after expect_cutoff().
CREATE SEQUENCE epoch_guard.checked_start MINVALUE -9223372036854775808;

-- A row here shows that the last restart was clean: an unlogged table is emptied by a crash, a base
-- backup or a promotion. This table and `lineage` have no key, so that a stalled transaction's insert
-- blocks nobody.
CREATE UNLOGGED TABLE epoch_guard.witness (copy_id bigint NOT NULL);

-- The database copies and WAL timelines in which the guard has run before.
CREATE TABLE epoch_guard.lineage (copy_id bigint NOT NULL, timeline text);

-- Returns the latest cutoff of any scope. Challenges and proofs refer to this cutoff. The first call after
-- a restore, copy, crash or promotion sets it. The function also looks for rows that have arrived without
-- their fences (arrivals.sql), because a table's dump creates its triggers without a call of protect().
CREATE FUNCTION epoch_guard.cutoff(config epoch_guard.config) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    checked CONSTANT bigint := pg_sequence_last_value('epoch_guard.checked_start');
    due regclass;
    ms bigint;
BEGIN
    IF epoch_guard.examine_triggers('{}') THEN
        -- Invalidate the cached certificates, as note_tables() does. SKIP LOCKED keeps this writer from
        -- waiting for another that is doing the same.
        UPDATE epoch_guard.config c SET generation = c.generation + 1
        WHERE c.single = (SELECT free.single FROM epoch_guard.config free FOR UPDATE SKIP LOCKED);
    END IF;
    IF checked IS DISTINCT FROM epoch_guard.start_id() THEN
        ms := epoch_guard.to_ms(clock_timestamp() + config.skew);
        due := epoch_guard.cutoff_due();
        IF checked = 0 THEN
            -- While replicated rows keep arriving, the cutoff moves only every 5 s, so that a client
            -- has time to answer the challenge.
            ms := ms / 5000 * 5000 + 5000;
            due := CASE WHEN ms <> epoch_guard.last_cutoff(true) THEN due END;
        ELSIF (epoch_guard.copy_id(), epoch_guard.timeline_if_known())
            IN (SELECT * FROM epoch_guard.lineage) THEN
            -- This database has run on this timeline before, so there was no promotion. If any fences
            -- were lost, that happened before the server started.
            ms := epoch_guard.to_ms(pg_postmaster_start_time() + config.skew);
        END IF;
        PERFORM epoch_guard.raise_cutoff(due, ms) WHERE due IS NOT NULL;
        PERFORM setval('epoch_guard.checked_start', epoch_guard.start_id());
    END IF;
    RETURN greatest(
        epoch_guard.last_cutoff(config.trust_failover), pg_sequence_last_value('epoch_guard.arrival_cutoff'));
END $$;

-- Returns the cutoff of one scope. Call it after cutoff(). If the scope has been written only
-- through overrides, its rows exist without a holder's fence, just as after a restore. So the time
-- of the first override counts as a cutoff too, unless a reseed has followed it.
CREATE FUNCTION epoch_guard.scope_cutoff(scope text, config epoch_guard.config) RETURNS bigint
LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN
    RETURN greatest(
        epoch_guard.last_cutoff(config.trust_failover),
        (SELECT max(s.cutoff) FROM epoch_guard.seen_trigger s
            WHERE s.cutoff > 0 AND starts_with(scope, s.prefix)),
        CASE WHEN epoch_guard.may_have_fence(scope) THEN (SELECT epoch_guard.to_ms(f.raised_at)
            FROM epoch_guard.fence f WHERE f.scope = scope AND f.origin = 'override'
                AND epoch_guard.to_ms(f.raised_at) > coalesce(config.floor_epoch >> 10, 0)) END);
END $$;

-- Returns the sequence whose cutoff the next writer must raise, or NULL if no fences can have been
-- lost.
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

-- Returns the database's stored cutoff, without checking for a new restore, copy, crash or promotion.
CREATE FUNCTION epoch_guard.last_cutoff(trust_failover boolean DEFAULT false) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN greatest(0, pg_sequence_last_value('epoch_guard.copy_cutoff'),
        CASE WHEN NOT trust_failover THEN pg_sequence_last_value('epoch_guard.recovery_cutoff') END);
END $$;

-- Raises a cutoff to `ms`, or to a higher value if that is needed to exceed all earlier cutoffs.
-- This invalidates every earlier proof, even if the clock went back.
CREATE FUNCTION epoch_guard.raise_cutoff(kind regclass, ms bigint) RETURNS bigint
LANGUAGE sql AS $$
    SELECT setval(kind, greatest(ms, epoch_guard.last_cutoff() + 1, r.cutoff + 1, a.last_value + 1))
    FROM epoch_guard.last_reseed r, epoch_guard.arrival_cutoff a
$$;

-- Records that rows came from another database, whose fences this one lacks. That database may still be
-- in use, so the cutoff is set only by the next writer here.
CREATE FUNCTION epoch_guard.expect_cutoff() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM setval('epoch_guard.checked_start', 0) FROM epoch_guard.checked_start WHERE last_value <> 0;
END $$;

-- Writes the `witness` row, so that the next clean restart needs no new cutoff. Call it after cutoff().
CREATE FUNCTION epoch_guard.leave_witness() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM epoch_guard.witness WHERE copy_id = (SELECT epoch_guard.copy_id())) THEN
        INSERT INTO epoch_guard.witness VALUES (epoch_guard.copy_id());
        INSERT INTO epoch_guard.lineage
        SELECT epoch_guard.copy_id(), epoch_guard.timeline_if_known()
        EXCEPT SELECT * FROM epoch_guard.lineage;
    END IF;
END $$;

-- Returns an id that differs in a restored dump, a copied database and a logical replica.
CREATE FUNCTION epoch_guard.copy_id() RETURNS bigint LANGUAGE plpgsql STABLE AS $$
DECLARE
    born xid;
BEGIN
    SELECT CASE WHEN xmin = first_xmin THEN inherited ELSE xmin END INTO born FROM epoch_guard.birth WHERE single;
    IF NOT FOUND THEN
        -- This transaction's snapshot is older than the table `birth`.
        born := (SELECT xmin FROM epoch_guard.migration WHERE version = 1);
    END IF;
    RETURN hashtextextended(concat_ws(' ',
        (pg_get_object_address('database', ARRAY[current_database()::text], '{}')).objid,
        'epoch_guard.fence'::regclass::oid, born), 0);
END $$;

-- Returns an id that differs whenever copy_id() does, and also after each server start and on each
-- standby. The crash of a single backend does not change it, and loses no fence: see make_durable().
CREATE FUNCTION epoch_guard.start_id() RETURNS bigint
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN hashtextextended(
        encode(timestamptz_send(pg_postmaster_start_time()), 'hex'), epoch_guard.copy_id());
END $$;

-- Returns timeline(), or NULL if a managed service forbids reading it.
CREATE FUNCTION epoch_guard.timeline_if_known() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN epoch_guard.timeline();
EXCEPTION WHEN OTHERS THEN
    RETURN NULL;
END $$;
