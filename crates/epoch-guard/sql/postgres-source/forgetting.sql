-- Deletes ("forgets") unused scopes under the prefixes that the owner names.
--
-- Invariant: the transaction that deletes a fence raises its prefix's floor to that fence's epoch. A
-- scope without a fence refuses every epoch at or below the floor of any of its prefixes. So a late
-- write is refused even if clocks are wrong. Clocks only decide when a fence is deleted.

-- Scopes that begin with `prefix` are forgotten once unused for `after`. If several rules match, the
-- longest prefix applies.
CREATE TABLE epoch_guard.forget_rule (
    prefix text COLLATE "C" PRIMARY KEY,
    after interval NOT NULL
);

-- The highest fence that each rule has deleted. A floor outlives its rule, and falls only in a repair.
-- The floor columns of `config` are unrelated: see reseed.sql.
CREATE TABLE epoch_guard.floor (
    prefix text COLLATE "C" PRIMARY KEY,
    incarnation uuid NOT NULL,
    epoch bigint NOT NULL
);

-- An upper bound for all floors, in two sequences: an epoch, and the hash of an incarnation. For a
-- certificate above the bound, the guard need not read the table `floor`. Sequences are used because
-- every transaction sees their latest values, whatever its snapshot, and because reading them does not
-- make a SERIALIZABLE writer conflict with a sweep.
CREATE SEQUENCE epoch_guard.floor_epoch_bound MINVALUE 0;

CREATE SEQUENCE epoch_guard.floor_incarnation_bound MINVALUE -9223372036854775808;

-- The highest epoch that has passed any fence, which serves as the guard's view of the cluster's clock.
-- A race can leave it slightly too low, which only delays forgetting.
CREATE SEQUENCE epoch_guard.newest_epoch;

-- Sets or changes the rule for a prefix.
CREATE FUNCTION epoch_guard.forget(prefix text, after interval) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM epoch_guard.require_name('prefix', prefix, 512);
    IF prefix ~ '([*%]|[{].*[}])$' THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'prefix',
            format('the prefix %s ends like a pattern, but is compared as plain text', epoch_guard.shown(prefix)),
            'give only what the scopes begin with, such as jobs/');
    ELSIF (after BETWEEN '1 second' AND '36525 days') IS NOT TRUE THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'after',
            format('scopes cannot be forgotten after %s', epoch_guard.shown(after::text)),
            'give a duration from 1 second to 100 years');
    END IF;
    PERFORM epoch_guard.reschedule_sweep();
    INSERT INTO epoch_guard.forget_rule VALUES (prefix, justify_hours(after))
    ON CONFLICT ON CONSTRAINT forget_rule_pkey DO UPDATE SET after = excluded.after;
    PERFORM epoch_guard.require_rules_outlast_intents();
    PERFORM epoch_guard.publish_floor_bounds();
END $$;

-- Removes the rule for a prefix. Its floor stays.
CREATE FUNCTION epoch_guard.stop_forgetting(prefix text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    covering text;
BEGIN
    PERFORM epoch_guard.reschedule_sweep();
    DELETE FROM epoch_guard.forget_rule r WHERE r.prefix = prefix;
    IF NOT FOUND THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'prefix',
            format('there is no rule for the prefix %s', epoch_guard.shown(prefix)),
            'give it exactly as `epochctl guard status` lists it');
    END IF;
    covering := (SELECT r.prefix FROM epoch_guard.rule_for(prefix) r);
    IF covering IS NOT NULL THEN
        PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'prefix',
            format('the rule for %s would go on to forget the scopes under %s',
                epoch_guard.shown(covering), epoch_guard.shown(prefix)),
            'turn that rule off first, or give this one another age');
    END IF;
END $$;

-- Refuses a rule that would forget scopes before their intents expire, because forgetting a scope
-- would lose its intents.
CREATE FUNCTION epoch_guard.require_rules_outlast_intents() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM epoch_guard.refuse('INVALID_ARGUMENT', 'intent_age',
        format('the scopes under %s would be forgotten after %s, but intents would live for %s',
            epoch_guard.shown(r.prefix), r.after, c.intent_age),
        'forget them later, or shorten the lifetime: `epochctl guard install --set intent_age=DURATION`')
    FROM epoch_guard.forget_rule r, epoch_guard.config c
    WHERE epoch_guard.duration_ms(r.after) < epoch_guard.duration_ms(c.intent_age);
END $$;

-- The rule that applies to a scope, if any.
CREATE FUNCTION epoch_guard.rule_for(scope text) RETURNS TABLE (prefix text, after_ms bigint)
LANGUAGE sql STABLE AS $$
    SELECT r.prefix, epoch_guard.duration_ms(r.after) FROM epoch_guard.forget_rule r
    WHERE starts_with(scope, r.prefix) ORDER BY r.prefix DESC LIMIT 1
$$;

-- Refuses a grant if the scope's deleted fence may have had a higher epoch. Call it after inserting the
-- scope's fence. That insert waits for any sweep that is deleting the old fence, so the sweep's floor
-- has committed by then.
CREATE FUNCTION epoch_guard.require_above_floors(claims epoch_guard.claims, facts jsonb)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- The bound is NULL until a rule is set in this database. A logical replica can have floors without
    -- a bound, because sequences are not replicated.
    incarnation_bound CONSTANT bigint := pg_sequence_last_value('epoch_guard.floor_incarnation_bound');
    highest epoch_guard.floor;
BEGIN
    IF incarnation_bound = uuid_hash_extended(claims.incarnation, 0)
        AND claims.epoch > pg_sequence_last_value('epoch_guard.floor_epoch_bound') THEN
        RETURN;
    END IF;
    SELECT * INTO highest FROM epoch_guard.floor f WHERE starts_with(claims.scope, f.prefix)
    ORDER BY f.incarnation DESC, f.epoch DESC LIMIT 1;
    IF (claims.incarnation, claims.epoch) <= (highest.incarnation, highest.epoch) THEN
        PERFORM epoch_guard.refuse_if_void(claims.incarnation, highest.incarnation, facts);
        PERFORM epoch_guard.refuse('EPOCH_SUPERSEDED', 'floor',
            format('epoch %s is too old: the guard has forgotten scopes under %s up to epoch %s',
                claims.epoch, epoch_guard.shown(highest.prefix), highest.epoch),
            'do not retry with this grant; if the work is still to be done, release it and acquire again',
            facts || jsonb_build_object('fence_epoch', highest.epoch));
    ELSIF incarnation_bound IS NOT NULL
        AND current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        PERFORM epoch_guard.require_current_floors(claims);
    END IF;
END $$;

-- Raises a serialization failure if one of the scope's floors is newer than the transaction's snapshot.
-- A query cannot see such a row, but an insert conflicts with it. So this inserts a floor for every
-- prefix of the scope, and rolls the inserts back.
CREATE FUNCTION epoch_guard.require_current_floors(claims epoch_guard.claims) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO epoch_guard.floor
    SELECT left(claims.scope, characters), claims.incarnation, 0
    FROM generate_series(1, length(claims.scope)) characters ON CONFLICT DO NOTHING;
    RAISE no_data_found;
EXCEPTION WHEN no_data_found THEN
    RETURN;
END $$;

-- Updates the two bounds of the floors. Call it under the sweep's lock, before a raised floor commits.
-- The incarnation's bound is set last, because writers read it first.
CREATE FUNCTION epoch_guard.publish_floor_bounds() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM setval('epoch_guard.floor_epoch_bound',
        greatest(max(epoch), pg_sequence_last_value('epoch_guard.floor_epoch_bound'), 0))
    FROM epoch_guard.floor;
    PERFORM setval('epoch_guard.floor_incarnation_bound', uuid_hash_extended(greatest(
        (SELECT (bundle ->> 'incarnation')::uuid FROM epoch_guard.config WHERE single),
        (SELECT incarnation FROM epoch_guard.floor ORDER BY 1 DESC LIMIT 1)), 0));
END $$;

-- Returns the time by which the forget rules measure a scope's age: the earlier of the database's
-- clock and the newest epoch's time. So scopes in use are not forgotten if the database's clock
-- jumps ahead. An epoch is milliseconds times 1,024.
CREATE FUNCTION epoch_guard.agreed_now_ms() RETURNS bigint LANGUAGE sql AS $$
    SELECT least(epoch_guard.now_ms(), coalesce(pg_sequence_last_value('epoch_guard.newest_epoch') >> 10, 0))
$$;

-- Examines one batch of fences, and deletes the scopes that have been unused for as long as their rule
-- says. A scope stays while it has an open call or any intent. Intents are left to their own sweep,
-- because a scope can have any number of them. A fence above the trusted incarnation stays too, because
-- its floor would refuse every new scope. A forged epoch of that incarnation stays until its time is past.
CREATE FUNCTION epoch_guard.sweep_fences(page bigint, config epoch_guard.config) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now_ms CONSTANT bigint := epoch_guard.agreed_now_ms();
    trusted CONSTANT uuid := config.bundle ->> 'incarnation';
    -- Before version 17, `admitted_in` held NULL or a hash instead of a time. A fence with such a
    -- value counts as last used when that version was installed.
    upgraded_ms CONSTANT bigint :=
        (SELECT epoch_guard.to_ms(applied_at) FROM epoch_guard.migration WHERE version = 17);
    unused text[];
    forgotten text[];
BEGIN
    unused := ARRAY(
        SELECT f.scope FROM epoch_guard.fence f
        WHERE epoch_guard.is_in_batch(f.ctid, page) AND f.incarnation <= trusted AND greatest(f.epoch >> 10,
                CASE WHEN f.admitted_in >> 44 = 0 THEN f.admitted_in ELSE upgraded_ms END)
            <= now_ms - (SELECT after_ms FROM epoch_guard.rule_for(f.scope))
        FOR UPDATE SKIP LOCKED);
    -- Use subqueries here instead of NOT EXISTS, which the planner could turn into joins that read a
    -- whole table.
    forgotten := ARRAY(
        SELECT u.scope FROM unnest(unused) u (scope)
        WHERE (SELECT true FROM epoch_guard.intent i WHERE i.scope = u.scope LIMIT 1) IS NULL
            AND (SELECT true FROM epoch_guard.call c WHERE c.scope = u.scope AND c.resolved IS NULL LIMIT 1) IS NULL);
    IF forgotten <> '{}' THEN
        PERFORM epoch_guard.delete_scopes(forgotten, trusted);
    END IF;
END $$;

-- Deletes the scopes' fences, which the caller has locked, with their other rows, and raises the floors.
CREATE FUNCTION epoch_guard.delete_scopes(scopes text[], trusted uuid) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    WITH deleted AS (
        DELETE FROM epoch_guard.fence f WHERE f.scope = ANY (scopes)
        -- A fence that was created by an override acts as a cutoff (see scope_cutoff), so raise the
        -- floor to the time of that override.
        RETURNING f.scope,
            CASE f.origin WHEN 'override' THEN trusted ELSE f.incarnation END AS incarnation,
            CASE f.origin WHEN 'override' THEN (epoch_guard.to_ms(f.raised_at) + 1) << 10 ELSE f.epoch END AS epoch
    )
    INSERT INTO epoch_guard.floor AS stored
    SELECT DISTINCT ON (r.prefix) r.prefix, d.incarnation, d.epoch
    FROM deleted d LEFT JOIN epoch_guard.rule_for(d.scope) r ON true
    ORDER BY r.prefix, d.incarnation DESC, d.epoch DESC
    ON CONFLICT (prefix) DO UPDATE SET incarnation = excluded.incarnation, epoch = excluded.epoch
    WHERE (excluded.incarnation, excluded.epoch) > (stored.incarnation, stored.epoch);
    PERFORM epoch_guard.publish_floor_bounds();

    -- SKIP LOCKED avoids a deadlock with a gateway, which locks the proof before the fence.
    DELETE FROM epoch_guard.proof WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM epoch_guard.proof WHERE scope = ANY (scopes) FOR UPDATE SKIP LOCKED));
END $$;
