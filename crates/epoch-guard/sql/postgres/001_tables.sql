-- Step 1: the schema, its tables, and how the guard refuses.
--
-- The role that runs the steps owns the guard. Use a role without login (SET ROLE).
BEGIN;

DO $$
BEGIN
    -- CREATE SCHEMA IF NOT EXISTS needs the right to create one even where it exists.
    IF pg_catalog.to_regnamespace('epoch_guard') IS NULL THEN
        CREATE SCHEMA epoch_guard;
    ELSIF pg_catalog.to_regclass('epoch_guard.migration') IS NOT NULL THEN
        RAISE 'the guard is installed already' USING HINT =
            'Run only the steps after SELECT max(version) FROM epoch_guard.migration.';
    ELSIF EXISTS (
        SELECT FROM pg_catalog.pg_depend
        WHERE refclassid = 'pg_catalog.pg_namespace'::regclass
            AND refobjid = 'epoch_guard'::regnamespace AND deptype = 'n'
    ) THEN
        RAISE 'the schema epoch_guard is not empty'
            USING HINT = 'The guard sets all privileges in its schema. Give it an empty one.';
    END IF;
END $$;

-- Each step inserts its row first, so two installers wait for each other there. A client refuses
-- a schema that has a breaking step it does not know.
CREATE TABLE epoch_guard.migration (
    version integer PRIMARY KEY,
    breaking boolean NOT NULL,
    applied_at timestamptz NOT NULL DEFAULT now(),
    -- No step can be skipped.
    previous integer GENERATED ALWAYS AS (nullif(version - 1, 0)) STORED
        REFERENCES epoch_guard.migration
);
INSERT INTO epoch_guard.migration VALUES (1, true);

-- One row for each scope, never deleted. Spare room keeps updates within their page.
CREATE TABLE epoch_guard.fence (
    scope text COLLATE "C" PRIMARY KEY,
    -- The transaction that was last admitted, and the database it ran in. Another database counts
    -- its transactions anew, so the id alone would open a restored table.
    admitted_by xid8,
    admitted_in bigint,
    -- How many writes and intents were admitted.
    revision bigint NOT NULL DEFAULT 0,
    intents bigint NOT NULL DEFAULT 0,
    -- Hashes of this grant's certificates that verified, under which config, and until when.
    verified_under bigint NOT NULL,
    verified_until timestamptz NOT NULL,
    verified bytea[] NOT NULL,
    incarnation uuid NOT NULL,
    epoch bigint NOT NULL,
    raised_at timestamptz NOT NULL,
    -- Position and grant hash: they tell two grants of one epoch apart.
    origin text NOT NULL,
    holder text
) WITH (fillfactor = 70);

CREATE TABLE epoch_guard.intent (
    scope text COLLATE "C",
    intent text COLLATE "C",
    number bigint NOT NULL,
    revision bigint NOT NULL,
    admitted_by xid8 NOT NULL,
    recorded_at timestamptz NOT NULL,
    payload_sha256 bytea NOT NULL,
    outcome bytea,
    PRIMARY KEY (scope, intent),
    UNIQUE (scope, number)
);

CREATE TABLE epoch_guard.refusal (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    at timestamptz NOT NULL DEFAULT clock_timestamp(),
    operation text NOT NULL,
    scope text,
    reason text NOT NULL,
    message text NOT NULL,
    holder text,
    incarnation uuid,
    epoch bigint,
    intent text,
    reported_by text NOT NULL DEFAULT session_user
);

-- The grants that were current at the last reseed.
CREATE TABLE epoch_guard.reseeded (
    scope text COLLATE "C" PRIMARY KEY,
    epoch bigint NOT NULL
);

-- Differs in every restored dump and every copy of the database.
-- It cannot change during a connection, so IMMUTABLE lets a cached plan keep the value.
CREATE FUNCTION epoch_guard.database_id() RETURNS bigint LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN (
        SELECT ('x' || left(encode(sha256(convert_to(concat_ws(' ',
            system_identifier, pg_database.oid, 'epoch_guard.fence'::regclass::oid
        ), 'UTF8')), 'hex'), 16))::bit(64)::bigint
        FROM pg_control_system(), pg_database WHERE datname = current_database()
    );
END $$;

-- Differs after a point-in-time recovery or a promotion. IMMUTABLE as above: on a standby it fails.
CREATE FUNCTION epoch_guard.timeline() RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN left(pg_walfile_name(pg_current_wal_lsn()), 8);
END $$;

CREATE TABLE epoch_guard.config (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    -- Rises with each change of this row, which voids what was verified before.
    generation bigint NOT NULL DEFAULT 1,
    -- Where the fences were last known to be complete.
    database_id bigint NOT NULL DEFAULT epoch_guard.database_id(),
    timeline text NOT NULL DEFAULT epoch_guard.timeline(),

    -- Settings: see configure().
    trust_failover boolean NOT NULL DEFAULT false,
    audience text CHECK (octet_length(audience) BETWEEN 1 AND 256),
    signatures integer NOT NULL DEFAULT 1 CHECK (signatures BETWEEN 1 AND 9),
    skew interval NOT NULL DEFAULT '30 seconds' CHECK (skew BETWEEN '0' AND '1 day'),
    max_future interval NOT NULL DEFAULT '24 hours' CHECK (max_future BETWEEN '0' AND '366 days'),
    intent_age interval NOT NULL DEFAULT '7 days' CHECK (intent_age BETWEEN '0' AND '100 years'),
    intents_per_scope bigint NOT NULL DEFAULT 10000 CHECK (intents_per_scope >= 1),
    outcome_bytes integer NOT NULL DEFAULT 65536 CHECK (outcome_bytes >= 0),
    refusals bigint NOT NULL DEFAULT 10000 CHECK (refusals >= 0),

    -- After a reseed: lower epochs of this incarnation pass only if they are listed in `reseeded`.
    floor_incarnation uuid,
    floor_epoch bigint,

    -- The pin, and the payloads of the newest bundle and statement that lead back to it.
    cluster uuid,
    root bytea,
    bundle jsonb,
    statement jsonb,
    -- The bundle's keys by key id.
    keys jsonb NOT NULL DEFAULT '{}'
);
INSERT INTO epoch_guard.config DEFAULT VALUES;

-- Raises the guard's error: an SQLSTATE for each reason, and everything as JSON in DETAIL.
CREATE FUNCTION epoch_guard.refuse(
    reason text, check_name text, message text, next_step text, facts jsonb DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE USING
        ERRCODE = 'ZE' || to_char(array_position(ARRAY[
            'EPOCH_SUPERSEDED', 'INCARNATION_VOID', 'EPOCH_FORKED', 'CERTIFICATE_INVALID',
            'INTENT_REUSED', 'REVISION_MISMATCH', 'PERMISSION_DENIED', 'NOT_READY',
            'INVALID_ARGUMENT', 'TOO_LARGE'
        ], reason), 'FM000'),
        MESSAGE = reason || ': ' || message,
        HINT = next_step,
        DETAIL = jsonb_strip_nulls(facts || jsonb_build_object(
            'reason', reason, 'check', check_name, 'message', message, 'next_step', next_step
        ));
END $$;

-- A caller's text for a message: quoted, cut, and without control characters.
CREATE FUNCTION epoch_guard.shown(value text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(
        regexp_replace(to_json(left(value, 512))::text COLLATE "C", '[[:cntrl:]]', '?', 'g'), 'NULL'
    )
$$;

-- For client libraries: `known` is the last step that the client knows.
CREATE FUNCTION epoch_guard.require_version(known integer) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    installed integer;
    breaking integer;
BEGIN
    SELECT max(m.version), max(m.version) FILTER (WHERE m.breaking) INTO installed, breaking
    FROM epoch_guard.migration m;
    IF installed < known OR breaking > known THEN
        PERFORM epoch_guard.refuse('NOT_READY', 'version',
            format('the guard is at version %s, and this client is for version %s', installed, known),
            CASE WHEN installed < known THEN 'run `epochctl guard install`'
                ELSE 'upgrade the client' END);
    END IF;
    RETURN true;
END $$;

-- Who may use which object, beside the owner: everyone, or the roles given to allow().
CREATE FUNCTION epoch_guard.intended_for(object name) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN object IN ('refuse', 'shown', 'require_version', 'protect', 'unprotect', 'scope_sql',
            'table_tree', 'require_admission', 'refuse_change') THEN 'everyone'
        WHEN object IN ('admit', 'finish', 'advance', 'record_refusal', 'import_bundles',
            'needs_bundles', 'fences', 'refusals') THEN 'writers'
    END
$$;

-- Every object of the schema, named as GRANT wants it, and the privilege that its users need.
CREATE VIEW epoch_guard.objects AS
    SELECT proname AS name, 'ROUTINE ' || oid::regprocedure AS target, 'EXECUTE' AS privilege,
        proowner AS owner, coalesce(proacl, acldefault('f', proowner)) AS acl
    FROM pg_catalog.pg_proc WHERE pronamespace = 'epoch_guard'::regnamespace
    UNION ALL
    SELECT relname, 'TABLE ' || oid::regclass, 'SELECT', relowner, relacl
    FROM pg_catalog.pg_class
    WHERE relnamespace = 'epoch_guard'::regnamespace AND relkind IN ('r', 'v', 'S');

-- Privileges that nobody should have: from PUBLIC's defaults, ALTER DEFAULT PRIVILEGES or GRANT ALL.
CREATE VIEW epoch_guard.excess_privileges AS
    SELECT o.target, a.privilege_type AS privilege,
        CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
    FROM epoch_guard.objects o, aclexplode(o.acl) a
    WHERE a.grantee <> o.owner AND (a.privilege_type = o.privilege AND (
        epoch_guard.intended_for(o.name) = 'everyone'
        OR epoch_guard.intended_for(o.name) = 'writers' AND a.grantee <> 0
    )) IS NOT TRUE;

-- Each step ends with this, so that nothing is open to others even for a moment.
CREATE PROCEDURE epoch_guard.set_privileges()
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    command text;
BEGIN
    FOR command IN
        SELECT 'GRANT USAGE ON SCHEMA epoch_guard TO PUBLIC'
        WHERE NOT has_schema_privilege('public', 'epoch_guard'::regnamespace, 'USAGE')
        UNION ALL
        SELECT format('REVOKE %s ON %s FROM %s CASCADE', privilege, target, grantee)
        FROM epoch_guard.excess_privileges
        UNION ALL
        SELECT format('GRANT %s ON %s TO PUBLIC', privilege, target)
        FROM epoch_guard.objects WHERE epoch_guard.intended_for(name) = 'everyone'
        UNION ALL
        -- Without a policy, this keeps out even a member of pg_write_all_data.
        SELECT format('ALTER TABLE %s ENABLE ROW LEVEL SECURITY', oid::regclass) FROM pg_class
        WHERE relnamespace = 'epoch_guard'::regnamespace AND relkind = 'r' AND NOT relrowsecurity
    LOOP
        EXECUTE command;
    END LOOP;
END $$;

CALL epoch_guard.set_privileges();
COMMIT;
