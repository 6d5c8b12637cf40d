-- The guard's work at a transaction's commit: it makes the commit durable, and sweeps a batch (sweep.sql).
--
-- Invariant: the commit of a raised fence is durable, whatever the transaction sets before its COMMIT.
-- Otherwise a crash could lose an acknowledged barrier, and admit the old holder.

-- Makes this transaction's commit wait for the disk. If no failover may lose a commit, it also waits
-- for the synchronous standbys' disks.
CREATE FUNCTION epoch_guard.make_durable() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        PERFORM set_config('synchronous_commit', CASE WHEN trust_failover THEN 'on' ELSE 'local' END, true)
        FROM epoch_guard.config WHERE single AND (trust_failover OR current_setting('synchronous_commit') = 'off');
    END IF;
END $$;

-- This table is always empty. A row is inserted and deleted again only to queue the deferred trigger.
CREATE UNLOGGED TABLE epoch_guard.commit_request (is_last boolean NOT NULL);

-- Schedules at_commit(). It is scheduled once more for every 16 calls in the same transaction, so that
-- the sweep keeps up with bulk writers. Each guard in the database counts in a setting of its own.
CREATE FUNCTION epoch_guard.request_commit_work() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    counter CONSTANT text := 'epochd.commit_requests_' || 'epoch_guard.fence'::regclass::oid;
    earlier CONSTANT integer := concat(0, current_setting(counter, true));
BEGIN
    PERFORM set_config(counter, (earlier + 1)::text, true);
    IF earlier % 16 = 0 THEN
        PERFORM epoch_guard.queue_at_commit(is_last => false);
    END IF;
END $$;

CREATE FUNCTION epoch_guard.queue_at_commit(is_last boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    request tid;
BEGIN
    IF NOT is_last THEN
        -- Defer the trigger explicitly, because the writer may have run SET CONSTRAINTS ALL IMMEDIATE.
        SET CONSTRAINTS epoch_guard.at_commit DEFERRED;
    END IF;
    INSERT INTO epoch_guard.commit_request VALUES (is_last) RETURNING ctid INTO request;
    DELETE FROM epoch_guard.commit_request WHERE ctid = request;
END $$;

-- The deferred trigger. It first queues itself again, to run after the writer's own deferred triggers,
-- which may wait for locks. SET CONSTRAINTS also fires this trigger. The second run then starts at once,
-- inside the first, and queues the work anew for the real commit. PREPARE TRANSACTION sweeps nothing,
-- because the transaction would go on holding the batch's locks. A transaction that has turned
-- read-only can queue nothing, so its first run is its last.
CREATE FUNCTION epoch_guard.at_commit() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
    may_go_on CONSTANT boolean := coalesce(current_query(), '') ~* 'prepare\s+transaction|set\s+constraints';
BEGIN
    -- Ignore other tables, to which another role may have attached this SECURITY DEFINER function.
    IF TG_RELID <> 'epoch_guard.commit_request'::regclass THEN
        RETURN NULL;
    ELSIF pg_trigger_depth() > 1 THEN
        PERFORM epoch_guard.queue_at_commit(is_last => false);
        RETURN NULL;
    ELSIF NOT NEW.is_last AND (may_go_on OR current_setting('transaction_read_only') = 'off') THEN
        PERFORM epoch_guard.queue_at_commit(is_last => true);
        RETURN NULL;
    END IF;
    PERFORM epoch_guard.make_durable();
    IF epoch_guard.is_sweep_due() AND NOT may_go_on THEN
        BEGIN
            PERFORM epoch_guard.sweep();
        EXCEPTION
            WHEN serialization_failure OR deadlock_detected OR lock_not_available OR read_only_sql_transaction THEN
                -- Give up on this batch. A later write will sweep the same rows.
                NULL;
            WHEN OTHERS THEN
                RAISE WARNING 'epochd guard: cannot delete expired rows: %', SQLERRM
                    USING HINT = 'The write is not affected. Have the guard''s owner call sweep() for details.';
        END;
    END IF;
    RETURN NULL;
END $$;

CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON epoch_guard.commit_request
    INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION epoch_guard.at_commit();
ALTER TABLE epoch_guard.commit_request ENABLE ALWAYS TRIGGER at_commit;
