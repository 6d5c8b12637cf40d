        -- The changes to the tables, rows and grants of an installed guard, each under its version. This is
        -- a part of main.sql, which has created the new tables and replaced all routines by now.
        IF installed < 8 THEN
            INSERT INTO epoch_guard.last_reseed DEFAULT VALUES;
            -- A guard that is still in the database where it was pinned has lost no fence.
            BEGIN
                PERFORM epoch_guard.leave_witness(), setval('epoch_guard.checked_start', epoch_guard.start_id())
                FROM epoch_guard.config WHERE root IS NOT NULL AND database_id = epoch_guard.database_id()
                    AND (trust_failover OR timeline = epoch_guard.timeline());
            EXCEPTION WHEN OTHERS THEN
                -- A managed service does not tell. The first writer sets a cutoff, as in a copy.
                NULL;
            END;
        END IF;
        IF installed < 9 THEN
            INSERT INTO epoch_guard.patience DEFAULT VALUES;
        END IF;
        IF installed < 10 THEN
            CREATE CONSTRAINT TRIGGER publish_generation AFTER INSERT OR UPDATE ON epoch_guard.config
                INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION epoch_guard.publish_generation();
            ALTER TABLE epoch_guard.config ENABLE ALWAYS TRIGGER publish_generation;
            PERFORM setval('epoch_guard.generation', generation) FROM epoch_guard.config;
        END IF;
        IF installed < 12 THEN
            PERFORM epoch_guard.lift_row_security();
        END IF;
        IF installed < 15 THEN
            INSERT INTO epoch_guard.seen_trigger TABLE epoch_guard.insert_triggers;
        END IF;
        IF installed < 17 THEN
            UPDATE epoch_guard.config SET intents_per_scope = epoch_guard.unlimited() WHERE intents_per_scope = 10000;
        END IF;
        IF installed < 18 THEN
            PERFORM epoch_guard.store_comb(epoch_guard.negated_base());
            PERFORM epoch_guard.store_comb(epoch_guard.as_32_bytes(key.value -> 'x'))
            FROM epoch_guard.config, jsonb_each(config.keys) key;
            PERFORM epoch_guard.allow(a.grantee::regrole) FROM epoch_guard.objects o, aclexplode(o.acl) a
            WHERE o.name = 'admit' AND a.grantee NOT IN (0, o.owner);
        END IF;
        IF installed BETWEEN 13 AND 18 THEN
            PERFORM epoch_guard.allow_gateway(a.grantee::regrole) FROM epoch_guard.objects o, aclexplode(o.acl) a
            WHERE o.name = 'begin_call' AND a.grantee NOT IN (0, o.owner);
        END IF;
        IF installed < 20 THEN
            -- Keep the value of copy_id(), so that the upgrade needs no cutoff.
            INSERT INTO epoch_guard.birth (inherited) SELECT xmin FROM epoch_guard.migration WHERE version = 1;
            UPDATE epoch_guard.birth SET first_xmin = xmin WHERE single;
            PERFORM epoch_guard.note_tables();
            PERFORM epoch_guard.note_names();
        END IF;
        IF installed BETWEEN 20 AND 21 THEN
            CREATE INDEX ON epoch_guard.protected_name (name);
        END IF;
        IF installed BETWEEN 17 AND 19 THEN
            -- This retired trigger must not keep the owner's rights.
            CREATE OR REPLACE FUNCTION epoch_guard.sweep_at_commit() RETURNS trigger
            LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
        END IF;

        -- A call in flight may still reach an object that the source lacks. So one upgrade marks the object
        -- as retired, and the next one drops it. Tables go first, because their triggers need functions.
        FOR command IN
            SELECT CASE
                WHEN coalesce(obj_description(oid, catalog), '') NOT LIKE 'Retired:%'
                    THEN format('COMMENT ON %s IS %L', object, 'Retired: only a call from before an upgrade uses this.')
                WHEN catalog = 'pg_class' THEN format('LOCK %1$s NOWAIT; DROP %1$s', object)
                ELSE 'DROP ' || object END
            FROM (
                SELECT oid, 'pg_class'::name, 'TABLE ' || oid::regclass FROM pg_class
                WHERE relnamespace = to_regnamespace('epoch_guard')
                    AND relname IN ('call_order', 'guess', 'guessed_headers', 'multiples', 'sweep_request')
                UNION ALL
                SELECT oid, 'pg_proc', 'ROUTINE ' || oid::regprocedure FROM pg_proc
                WHERE pronamespace = to_regnamespace('epoch_guard') AND (
                    proname IN ('allow_added', 'announce_epoch', 'await_older_transactions', 'begin_anew',
                        'by_headers', 'comb', 'comb_sum', 'create_triggers', 'database_cutoff', 'decide',
                        'defer_sweep', 'is_below_floor', 'is_seeded', 'last_writer', 'multiples_of',
                        'occurrence', 'occurrence_id', 'problems_12', 'problems_13',
                        'record_headers', 'record_order', 'refill_12', 'refill_13', 'refill_14',
                        'refill_15', 'replace_if_expired', 'request_sweep', 'set_pin', 'standing_at',
                        'sweep_at_commit', 'sweep_calls', 'sweep_failures', 'sweep_guesses', 'sweep_headers',
                        'sweep_intents', 'verified_now')
                    OR (proname, pronargs) IN (('lock_fence', 6), ('reseed', 3), ('verify', 2)))
            ) retired (oid, catalog, object) ORDER BY catalog
        LOOP
            BEGIN
                EXECUTE command;
            EXCEPTION WHEN lock_not_available OR dependent_objects_still_exist THEN
                -- The object stays until a later upgrade. Writers must not wait while pg_dump has a table locked.
                NULL;
            END;
        END LOOP;
