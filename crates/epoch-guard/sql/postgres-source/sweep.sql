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
--   a write -> is_sweep_due -> request_commit_work ... COMMIT -> at_commit -> sweep

-- The latest pass through each table. `next_page` is NULL once the pass has ended.
CREATE TABLE epoch_guard.sweep_pass (
    target text PRIMARY KEY,
    began_ms bigint NOT NULL DEFAULT 0,
    next_page bigint
);

-- The time at which sweep() must run next, which is at most a minute ahead. While no pass is under way,
-- the only work that the sweep adds to a write is to read this sequence.
CREATE SEQUENCE epoch_guard.next_sweep_ms MINVALUE 0;

-- Whether the time in next_sweep_ms has come. A time over a minute ahead counts too, since the clock
-- must have been set back.
CREATE FUNCTION epoch_guard.is_sweep_due() RETURNS boolean LANGUAGE sql AS $$
    SELECT (pg_sequence_last_value('epoch_guard.next_sweep_ms') - epoch_guard.now_ms()
        <@ '[1, 60001]'::int8range) IS NOT TRUE
$$;

-- Lists the tables that are swept, each with the shortest lifetime of its rows. Intents come first,
-- because the other tables' rows are deleted only after their intents.
CREATE VIEW epoch_guard.swept_tables AS
    SELECT t.position, t.target, t.relation, epoch_guard.duration_ms(t.age) AS age_ms
    FROM epoch_guard.config, (SELECT min(after) AS after FROM epoch_guard.forget_rule) shortest, LATERAL (VALUES
        (1, 'intent', 'epoch_guard.intent'::regclass, intent_age),
        (2, 'failure', 'epoch_guard.failure'::regclass, intent_age),
        (3, 'call', 'epoch_guard.call'::regclass, after),
        (4, 'fence', 'epoch_guard.fence'::regclass, after)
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
    LOCK epoch_guard.intent, epoch_guard.call, epoch_guard.fence, epoch_guard.proof, epoch_guard.failure
        IN ROW EXCLUSIVE MODE NOWAIT;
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
BEGIN
    IF pass.next_page IS NULL THEN
        IF now_ms - pass.began_ms BETWEEN 0 AND period_ms - 1 THEN
            RETURN pass.began_ms + period_ms;
        END IF;
        pass.began_ms := now_ms;
        pass.next_page := 0;
    END IF;
    PERFORM epoch_guard.sweep_batch(swept.target, pass.next_page, epoch_guard.pinned_config());
    pass.next_page := pass.next_page + epoch_guard.batch_pages();
    IF pass.next_page * current_setting('block_size')::bigint >= pg_relation_size(swept.relation) THEN
        pass.next_page := NULL;
    END IF;
    UPDATE epoch_guard.sweep_pass p SET began_ms = pass.began_ms, next_page = pass.next_page
    WHERE p.target = pass.target;
    RETURN CASE WHEN pass.next_page IS NULL THEN pass.began_ms + period_ms ELSE 0 END;
END $$;

-- Deletes the expired rows of one batch. What belongs to an intent stays while the intent is live or has
-- an open call, however late its call ended. Otherwise a retry would be sent again.
CREATE FUNCTION epoch_guard.sweep_batch(target text, page bigint, config epoch_guard.config) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    expired CONSTANT timestamptz := epoch_guard.ago(config.intent_age);
    now_ms CONSTANT bigint := epoch_guard.agreed_now_ms();
BEGIN
    CASE target
    WHEN 'intent' THEN DELETE FROM epoch_guard.intent WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM epoch_guard.intent
        WHERE epoch_guard.is_in_batch(ctid, page) AND recorded_at <= expired FOR UPDATE SKIP LOCKED));
    WHEN 'failure' THEN DELETE FROM epoch_guard.failure WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM epoch_guard.failure WHERE epoch_guard.is_in_batch(ctid, page)
            AND used_at <= expired AND (epoch_guard.live_intent(scope, intent)).intent IS NULL
            AND NOT epoch_guard.has_open_call(scope, intent) FOR UPDATE SKIP LOCKED));
    -- A resolved call stays for as long as its scope's forget rule says.
    WHEN 'call' THEN DELETE FROM epoch_guard.call WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM epoch_guard.call c WHERE epoch_guard.is_in_batch(ctid, page)
            AND epoch_guard.to_ms(resolved_at) <= now_ms - (SELECT after_ms FROM epoch_guard.rule_for(c.scope))
        FOR UPDATE SKIP LOCKED));
    WHEN 'fence' THEN PERFORM epoch_guard.sweep_fences(page, config);
    END CASE;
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

-- The pages of one batch hold a few hundred rows, which take milliseconds to delete.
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
