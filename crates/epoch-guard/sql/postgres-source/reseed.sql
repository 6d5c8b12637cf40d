-- In a reseed (`epochctl guard reseed`), the owner gives the guard a list of the current grants. The
-- name has nothing to do with a random generator's seed.
--
-- Invariant: a grant that was made before the last reseed and is not in its list is refused, unless it
-- answers the challenge. This holds whichever fences were lost, so it also covers the losses that
-- cutoffs.sql cannot detect.

-- The grants that were current at the last reseed.
CREATE TABLE epoch_guard.reseeded (
    scope text COLLATE "C" PRIMARY KEY,
    epoch bigint NOT NULL
);

-- This table holds the last reseed's index in the cluster's log, and the cutoff at the time of that
-- reseed. The grants that the reseed listed need not answer a challenge until there is a later cutoff.
CREATE TABLE epoch_guard.last_reseed (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    log_index bigint,
    cutoff bigint NOT NULL DEFAULT 0
);

-- Records which grants are current, so that none of them has to answer a challenge. All other earlier
-- grants are refused from now on. `epoch` is an epoch that the cluster has just issued, in any scope,
-- and `log_index` is the claim `fence.index` of its certificate. `grants` lists the grants that were
-- held after that, as [{"scope": ..., "epoch": ...}].
CREATE FUNCTION epoch_guard.reseed(incarnation uuid, epoch bigint, grants jsonb, log_index bigint)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    config CONSTANT epoch_guard.config := epoch_guard.pinned_config();
    issued CONSTANT timestamptz := to_timestamp(epoch / 1024000.0);
BEGIN
    IF (incarnation = (config.bundle ->> 'incarnation')::uuid) IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'incarnation',
            format('the trust bundle is not of the incarnation %s', incarnation),
            'import the cluster''s bundles first');
    ELSIF (issued
        BETWEEN clock_timestamp() - interval '10 minutes' AND clock_timestamp() + interval '366 days'
    ) IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'epoch',
            format('epoch %s was not issued in the last ten minutes', epoch),
            'use a fresh one, and check the clocks of the cluster and the database');
    ELSIF log_index IS NULL AND issued > clock_timestamp() + config.skew THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'epoch',
            'the cluster''s time is ahead, so epochs do not tell old grants from new ones',
            'pass log_index too, or run `epochctl guard reseed`');
    END IF;
    -- Epochs within one millisecond are not ordered across scopes, so the floor is the start of the
    -- next millisecond.
    UPDATE epoch_guard.config c SET generation = c.generation + 1,
        floor_incarnation = incarnation, floor_epoch = ((epoch >> 10) + 1) << 10 WHERE c.single;
    PERFORM epoch_guard.cutoff(config), epoch_guard.leave_witness();
    UPDATE epoch_guard.last_reseed r SET log_index = log_index,
        cutoff = epoch_guard.raise_cutoff('epoch_guard.copy_cutoff', 0) WHERE r.single;
    DELETE FROM epoch_guard.reseeded WHERE true;
    INSERT INTO epoch_guard.reseeded
    SELECT g.scope, max(g.epoch) FROM jsonb_to_recordset(grants) g (scope text, epoch bigint)
    GROUP BY g.scope;
END $$;

-- Whether a grant was made before the last reseed, and was not listed. `fence` is the certificate's
-- claim of that name.
CREATE FUNCTION epoch_guard.had_ended(fence jsonb, config epoch_guard.config) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF config.floor_incarnation IS NULL THEN
        RETURN false;
    END IF;
    RETURN (SELECT epoch_guard.as_uuid(fence -> 'incarnation') = config.floor_incarnation AND CASE
        WHEN log_index IS NULL THEN epoch < config.floor_epoch
        -- Both the epoch and the log index are needed. While the cluster's time is ahead of the nodes'
        -- clocks, that time stands still, and only the log index shows the order of grants in different
        -- scopes. After a rollback of all disks, the log index goes back, and only the time in the
        -- epochs shows that order. The one-minute margin is safe, because no scope changes hands so
        -- often that its epoch gets a minute ahead.
        ELSE epoch < config.floor_epoch - 1024 OR epoch < config.floor_epoch + 60 * 1024000
            AND epoch_guard.as_integer(fence -> 'index') <= log_index
    END AND NOT EXISTS (
        SELECT FROM epoch_guard.reseeded r WHERE (r.scope, r.epoch) = (fence ->> 'scope', g.epoch)
    ) FROM epoch_guard.last_reseed, epoch_guard.as_integer(fence -> 'epoch') g (epoch)) IS TRUE;
END $$;
