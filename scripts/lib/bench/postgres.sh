# shellcheck shell=bash
# Measures what the PostgreSQL guard costs: a certificate's first use, and admitted writes beside bare ones.
# Starts its own cluster and PostgreSQL, with fsync and synchronous_commit on. Arguments: how many
# other fences there are (0), rounds (7), and seconds for each kind of write in a round (3).
set -euo pipefail
fences=${1:-0} rounds=${2:-7} seconds=${3:-3}

source "$(dirname "$0")/guarded-database.sh"
EPOCHCTL_SESSION=$(epochctl session open --holder bench --ttl 5m -o json | jq -r .session_id)
export EPOCHCTL_SESSION
# Protect the rows before acquiring the grants, because the guard challenges a grant that was issued
# before the protection.
psql -XAtq -v ON_ERROR_STOP=1 <<'SQL'
CREATE TABLE bare (id integer PRIMARY KEY, body bigint) WITH (fillfactor = 70);
CREATE TABLE guarded (LIKE bare INCLUDING ALL) WITH (fillfactor = 70);
INSERT INTO bare SELECT generate_series(0, 9999), 0;
INSERT INTO guarded TABLE bare;
SELECT FROM epoch_guard.protect('guarded', 'bench/{id}');
SQL
for client in {0..15}; do
    printf '%s\t%s\n' "$client" "$(epochctl acquire "bench/$client" -o json | jq -r .certificate)"
done >certificates
kill $!
wait $!

psql -XAtq -v ON_ERROR_STOP=1 -v fences="$fences" <<'SQL'
CREATE TABLE certificate (id integer, certificate text);
\copy certificate FROM certificates
SELECT FROM certificate, epoch_guard.advance(certificate, 'bench/0') WHERE id = 0;
SELECT clock_timestamp() AS began \gset
SELECT FROM certificate, epoch_guard.advance(certificate, 'bench/' || id) WHERE id > 0;
SELECT format('first use of a certificate: %s ms',
    round(extract(epoch FROM clock_timestamp() - :'began')::numeric * 1000 / 15, 1));
INSERT INTO epoch_guard.fence
    (scope, verified_under, verified_until, verified, incarnation, epoch, raised_at, origin, holder)
SELECT 'other/' || n, verified_under, verified_until, verified, incarnation, epoch, raised_at,
    origin, holder
FROM epoch_guard.fence, generate_series(1, :fences) n WHERE scope = 'bench/0';
VACUUM ANALYZE;
CHECKPOINT;
SQL

# Writes a pgbench script: each client has its own scope and certificate.
script() {
    cat >"$1.sql" <<SQL
\if :n = 0
SELECT certificate, 'bench/' || id AS scope, gen_random_uuid() AS run
    FROM certificate WHERE id = :client_id \gset
\endif
\set n :n + 1
BEGIN;
$2
COMMIT;
SQL
}
update='SET body = body + 1 WHERE id = :client_id'
script bare "UPDATE bare $update;"
script admitted "SELECT epoch_guard.admit(:certificate, :scope);
UPDATE guarded $update;"
script one-statement \
    "UPDATE guarded $update AND NOT (SELECT replayed FROM epoch_guard.admit(:certificate, :scope));"
script with-intent "SELECT epoch_guard.admit(:certificate, :scope, :run::text || :n::text, 'x');
UPDATE guarded $update;"

median() { sort -g | awk '{ all[NR] = $1 } END { printf "%.2f", all[int((NR + 1) / 2)] }'; }
kinds=(bare admitted one-statement with-intent)
for clients in 1 16; do
    for _ in $(seq "$rounds"); do
        for kind in "${kinds[@]}"; do
            pgbench -n -M prepared -D n=0 -c "$clients" -T "$seconds" -f "$kind.sql" |
                awk '/^tps/ { tps = $3 } END { print tps }' >>"$kind.$clients"
        done
    done
    for kind in "${kinds[@]}"; do
        echo "$clients clients, $kind: $(median <"$kind.$clients") a second, costs" \
            "$(paste "bare.$clients" "$kind.$clients" | awk '{ print $1 / $2 }' | median) times the bare one"
    done
done
