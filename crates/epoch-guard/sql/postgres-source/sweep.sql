-- The sweep: ordinary writes delete expired intents and forgotten scopes, a batch at a time.
--
-- Invariant: a batch is the last thing that its transaction does before the commit. It skips locked
-- rows, and gives up on any error. If the batch ran in admit(), a stalled writer would keep other
-- scopes' rows locked. No lookup depends on the sweep, which only frees space.
--
-- A pass reads a table's pages in order, one batch for each write. So the sweep needs no index on a
-- time column. An upgrade could not build such an index while writers run, and every write would have
-- to update it.
--
--   a write -> is_sweep_due -> request_sweep ... COMMIT -> sweep_at_commit -> sweep

-- The latest pass through each table. `next_page` is NULL once the pass has ended.
CREATE TABLE epoch_guard.sweep_pass (
    target text PRIMARY KEY,
    began_ms bigint NOT NULL DEFAULT 0,
    next_page bigint
);

-- The time at which sweep() must run next, which is at most a minute ahead. While no pass is under way,
-- the only work that the sweep adds to a write is to read this sequence.
CREATE SEQUENCE epoch_guard.next_sweep_ms MINVALUE 0;

-- This table is always empty. A row is inserted and deleted again only to queue the deferred trigger.
CREATE UNLOGGED TABLE epoch_guard.sweep_request (is_last boolean NOT NULL);

-- Whether the time in next_sweep_ms has come. A time over a minute ahead counts too, since the clock
-- must have been set back.
CREATE FUNCTION epoch_guard.is_sweep_due() RETURNS boolean LANGUAGE sql AS $$
    SELECT (pg_sequence_last_value('epoch_guard.next_sweep_ms') - epoch_guard.now_ms()
        <@ '[1, 60001]'::int8range) IS NOT TRUE
$$;

-- Schedules a batch for this transaction's commit. One more batch is scheduled for every 16 calls in
-- the same transaction, so that the sweep keeps up with bulk writers.
CREATE FUNCTION epoch_guard.request_sweep() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- The setting that counts this transaction's requests. Each guard in the database has its own.
    counter CONSTANT text := 'epochd.sweep_requests_' || 'epoch_guard.fence'::regclass::oid;
    earlier CONSTANT integer := coalesce(nullif(current_setting(counter, true), ''), '0');
BEGIN
    PERFORM set_config(counter, (earlier + 1)::text, true);
    IF earlier % 16 = 0 THEN
        PERFORM epoch_guard.defer_sweep(false);
    END IF;
END $$;

CREATE FUNCTION epoch_guard.defer_sweep(is_last boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    request tid;
BEGIN
    -- Defer the trigger explicitly, because the writer may have run SET CONSTRAINTS ALL IMMEDIATE.
    SET CONSTRAINTS epoch_guard.sweep_at_commit DEFERRED;
    -- With NOWAIT, a writer skips the sweep instead of waiting for maintenance of this table.
    LOCK epoch_guard.sweep_request IN ROW EXCLUSIVE MODE NOWAIT;
    INSERT INTO epoch_guard.sweep_request VALUES (is_last) RETURNING ctid INTO request;
    DELETE FROM epoch_guard.sweep_request WHERE ctid = request;
EXCEPTION WHEN lock_not_available THEN
    RETURN;
END $$;

-- The deferred trigger that runs a batch. It first queues itself again, to run after the writer's own
-- deferred triggers, which may wait for locks. PREPARE TRANSACTION and SET CONSTRAINTS also fire this
-- trigger. In those cases it sweeps nothing, because the transaction would go on holding the batch's
-- locks.
CREATE FUNCTION epoch_guard.sweep_at_commit() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    -- Ignore other tables, to which another role may have attached this SECURITY DEFINER function.
    IF TG_RELID <> 'epoch_guard.sweep_request'::regclass THEN
        RETURN NULL;
    ELSIF NOT NEW.is_last THEN
        PERFORM epoch_guard.defer_sweep(true);
    ELSIF epoch_guard.is_sweep_due()
        AND coalesce(current_query(), '') !~* 'prepare\s+transaction|set\s+constraints' THEN
        PERFORM epoch_guard.sweep();
    END IF;
    RETURN NULL;
EXCEPTION
    WHEN serialization_failure OR deadlock_detected OR lock_not_available OR read_only_sql_transaction THEN
        -- Give up on this batch. A later write will sweep the same rows.
        RETURN NULL;
    WHEN OTHERS THEN
        RAISE WARNING 'epochd guard: cannot delete expired rows: %', SQLERRM
            USING HINT = 'The write is not affected. Have the guard''s owner call sweep() for details.';
        RETURN NULL;
END $$;

CREATE CONSTRAINT TRIGGER sweep_at_commit AFTER INSERT ON epoch_guard.sweep_request
    INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION epoch_guard.sweep_at_commit();

-- Lists the tables that are swept, each with the shortest lifetime of its rows. Intents come first,
-- because the other tables' rows are deleted only after their intents.
CREATE VIEW epoch_guard.swept_tables AS
    SELECT t.position, t.target, t.relation, epoch_guard.duration_ms(t.age) AS age_ms
    FROM epoch_guard.config, (SELECT min(after) AS after FROM epoch_guard.forget_rule) shortest, LATERAL (VALUES
        (1, 'intent', 'epoch_guard.intent'::regclass, intent_age),
        (2, 'guess', 'epoch_guard.guess'::regclass, intent_age),
        (3, 'guessed_headers', 'epoch_guard.guessed_headers'::regclass, intent_age),
        (4, 'failure', 'epoch_guard.failure'::regclass, intent_age),
        (5, 'call', 'epoch_guard.call'::regclass, after),
        (6, 'fence', 'epoch_guard.fence'::regclass, after)
    ) t (position, target, relation, age) WHERE t.age IS NOT NULL;

-- Sweeps one batch of each table that is due. Returns whether a pass may be unfinished. lock_timeout
-- bounds a wait for a lock from outside the guard, such as a migration's; nothing else can make a sweep
-- wait.
CREATE FUNCTION epoch_guard.sweep() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off SET lock_timeout = 50 AS $$
DECLARE
    next_ms bigint := epoch_guard.now_ms() + 60000;
    swept epoch_guard.swept_tables;
BEGIN
    IF NOT pg_try_advisory_xact_lock(epoch_guard.mark('sweep')) THEN
        RETURN true;
    END IF;
    LOCK epoch_guard.intent, epoch_guard.guess, epoch_guard.call, epoch_guard.fence, epoch_guard.call_order,
        epoch_guard.proof, epoch_guard.guessed_headers, epoch_guard.failure IN ROW EXCLUSIVE MODE NOWAIT;
    FOR swept IN SELECT * FROM epoch_guard.swept_tables ORDER BY position LOOP
        next_ms := least(next_ms, epoch_guard.continue_pass(swept));
    END LOOP;
    RETURN setval('epoch_guard.next_sweep_ms', next_ms) = 0;
END $$;

-- Sweeps the table's next batch, if a pass is under way or due. Returns when the next pass is due, or 0
-- while this pass is unfinished. There are 20 passes per row lifetime, so expired rows add about 5 % to
-- a table.
CREATE FUNCTION epoch_guard.continue_pass(swept epoch_guard.swept_tables) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    now_ms CONSTANT bigint := epoch_guard.now_ms();
    period_ms CONSTANT bigint := swept.age_ms / 20;
    pass epoch_guard.sweep_pass := epoch_guard.claim_pass(swept.target);
    config CONSTANT epoch_guard.config := epoch_guard.pinned_config();
BEGIN
    IF pass.next_page IS NULL THEN
        IF now_ms - pass.began_ms BETWEEN 0 AND period_ms - 1 THEN
            RETURN pass.began_ms + period_ms;
        END IF;
        pass.began_ms := now_ms;
        pass.next_page := 0;
    END IF;
    CASE swept.target
        WHEN 'intent' THEN PERFORM epoch_guard.sweep_intents(pass.next_page, config);
        WHEN 'guess' THEN PERFORM epoch_guard.sweep_guesses(pass.next_page, config);
        WHEN 'guessed_headers' THEN PERFORM epoch_guard.sweep_headers(pass.next_page, config);
        WHEN 'failure' THEN PERFORM epoch_guard.sweep_failures(pass.next_page, config);
        WHEN 'call' THEN PERFORM epoch_guard.sweep_calls(pass.next_page);
        WHEN 'fence' THEN PERFORM epoch_guard.sweep_fences(pass.next_page, config);
    END CASE;
    pass.next_page := pass.next_page + epoch_guard.batch_pages();
    IF pass.next_page * current_setting('block_size')::bigint >= pg_relation_size(swept.relation) THEN
        pass.next_page := NULL;
    END IF;
    UPDATE epoch_guard.sweep_pass p SET began_ms = pass.began_ms, next_page = pass.next_page
    WHERE p.target = pass.target;
    RETURN CASE WHEN pass.next_page IS NULL THEN pass.began_ms + period_ms ELSE 0 END;
END $$;

-- Updates a table's row of `sweep_pass` without changing its values, and returns the row. At isolation
-- levels above READ COMMITTED, the update fails if the transaction's snapshot is older than the last
-- batch, or than the last call of reschedule_sweep(). So no batch applies outdated rules, and no two
-- SERIALIZABLE batches conflict.
CREATE FUNCTION epoch_guard.claim_pass(target text) RETURNS epoch_guard.sweep_pass LANGUAGE sql AS $$
    INSERT INTO epoch_guard.sweep_pass AS p VALUES ($1)
    ON CONFLICT (target) DO UPDATE SET next_page = p.next_page RETURNING p.*
$$;

-- Blocks all batches until this transaction ends, and makes a sweep due. Call it before changing a rule
-- or a lifetime.
CREATE FUNCTION epoch_guard.reschedule_sweep() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(epoch_guard.mark('sweep'));
    PERFORM epoch_guard.claim_pass('intent');
    PERFORM setval('epoch_guard.next_sweep_ms', 0);
END $$;

-- Returns the number of pages in one batch. That many pages hold a few hundred rows, which take
-- milliseconds to delete.
CREATE FUNCTION epoch_guard.batch_pages() RETURNS integer LANGUAGE sql IMMUTABLE AS $$
    SELECT 16
$$;

-- Whether a row lies in the batch that begins at `page`. The planner inlines this, and reads only
-- those pages.
CREATE FUNCTION epoch_guard.is_in_batch(place tid, page bigint) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN epoch_guard.has_tid_range_scan()
        THEN place > epoch_guard.page_start(page)
            AND place < epoch_guard.page_start(page + epoch_guard.batch_pages())
        ELSE place = ANY (epoch_guard.batch_places(page)) END
$$;

-- Whether the server has TID range scans (PostgreSQL 14). That cannot change during a connection, so
-- the function is IMMUTABLE, and the planner drops the unused branch of is_in_batch().
CREATE FUNCTION epoch_guard.has_tid_range_scan() RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT current_setting('server_version_num')::integer >= 140000
$$;

CREATE FUNCTION epoch_guard.page_start(page bigint) RETURNS tid LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN format('(%s,0)', page)::tid;
END $$;

-- Lists every tid that a row of the batch can have, for PostgreSQL 13. A row takes at least 28 bytes.
CREATE FUNCTION epoch_guard.batch_places(page bigint) RETURNS tid[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN ARRAY(SELECT format('(%s,%s)', block, item)::tid
        FROM generate_series(page, page + epoch_guard.batch_pages() - 1) block,
            generate_series(1, current_setting('block_size')::integer / 28) item);
END $$;
