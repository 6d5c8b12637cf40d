# shellcheck shell=bash
# Measures the size of the PostgreSQL guard's tables over ten retention periods. Each job has its own scope, and
# makes one write and one call of the ledger. Arguments: jobs in a period (400), and its seconds (20).
# The script vacuums ten times in a period. Autovacuum would do so in a period of real length, but it
# wakes only once a minute.
set -euo pipefail
jobs=${1:-400} seconds=${2:-20}

source "$(dirname "$0")/guarded-database.sh"
# With the default skew, the first periods' calls would each have to confirm their grant.
epochctl guard install --database postgresql:// --set "intent_age=${seconds}s" --set skew=0 >/dev/null
epochctl guard forget --database postgresql:// jobs/ --after "${seconds}s" >/dev/null
EPOCHCTL_SESSION=$(epochctl session open --holder bench --ttl 10m -o json | jq -r .session_id)
export EPOCHCTL_SESSION

psql -XAtq -v ON_ERROR_STOP=1 <<'SQL'
CREATE PROCEDURE job(granted jsonb, scope text, id uuid DEFAULT gen_random_uuid()) LANGUAGE plpgsql AS $$
BEGIN
    PERFORM epoch_guard.admit(granted ->> 'certificate', scope, 'write');
    COMMIT;
    PERFORM epoch_guard.begin_call(granted ->> 'certificate', scope, jsonb_build_object('id', id,
        'intent', 'call', 'payload_sha256', repeat('0', 64), 'summary', '', 'lease_ms', 9000), NULL);
    COMMIT;
    PERFORM epoch_guard.finish_call(id, 'done', NULL, NULL, NULL);
    ASSERT FOUND, 'the call has not begun';
END $$;
CREATE VIEW sizes AS
    SELECT format('%s fences, %s intents, %s kB with indexes',
        (SELECT count(*) FROM epoch_guard.fence), (SELECT count(*) FROM epoch_guard.intent),
        div(sum(pg_total_relation_size(oid)), 1024)) AS line
    FROM pg_class WHERE relnamespace = 'epoch_guard'::regnamespace AND relkind = 'r' AND relname <> 'comb_entry';
SQL

# Prints each job's SQL at its time.
print_jobs() {
    local began_us=${EPOCHREALTIME/[.,]/} job early_us scope
    for ((job = 1; job <= 10 * jobs; job++)); do
        early_us=$((began_us + job * seconds * 1000000 / jobs - ${EPOCHREALTIME/[.,]/}))
        ((early_us <= 0)) || sleep "${early_us}e-6"
        scope=jobs/$RANDOM$RANDOM-$job
        echo "CALL job('$(epochctl acquire "$scope" -o json)', '$scope');"
        if ((job * 10 % jobs < 10)); then
            echo "SELECT 'VACUUM epoch_guard.' || tablename FROM pg_tables WHERE schemaname = 'epoch_guard' \\gexec"
        fi
        if ((job % jobs == 0)); then
            echo "SELECT 'period $((job / jobs)): ' || line FROM sizes;"
            epochctl session close >/dev/null
            EPOCHCTL_SESSION=$(epochctl session open --holder bench --ttl 10m -o json | jq -r .session_id)
        fi
    done
}
print_jobs | psql -XAtq -v ON_ERROR_STOP=1
