-- The tables of pool.py. The roles `scheduler` and `host` are logins, and `host` is a writer.
CREATE TABLE task (
    id bigint PRIMARY KEY,
    prompt text NOT NULL,
    notes text[] NOT NULL DEFAULT '{}',
    is_done boolean NOT NULL DEFAULT false
);
SELECT epoch_guard.protect('task', 'tasks/{id}', inserters => ARRAY['scheduler']);
CREATE INDEX open_task ON task (id) WHERE NOT is_done;

-- The grants that draining hosts offer. A lost or stale row costs at most one TTL.
CREATE TABLE handover (handle text PRIMARY KEY, task bigint NOT NULL, step bigint NOT NULL);

CREATE FUNCTION wake_hosts() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN NOTIFY work; RETURN NULL; END $$;
CREATE TRIGGER wake_hosts AFTER INSERT ON task EXECUTE FUNCTION wake_hosts();
CREATE TRIGGER wake_hosts AFTER INSERT ON handover EXECUTE FUNCTION wake_hosts();

GRANT SELECT, INSERT ON task TO scheduler;
GRANT SELECT, UPDATE ON task TO host;
GRANT SELECT, INSERT, UPDATE, DELETE ON handover TO host;
