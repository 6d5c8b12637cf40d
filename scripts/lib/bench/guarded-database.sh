# shellcheck shell=bash
# Starts PostgreSQL and a cluster, and installs the guard. Afterwards $! is the cluster's process id.
# Both servers stop when the calling script ends.
set -euo pipefail

PATH=$EPOCHD_POSTGRES_BIN:$PATH
if [[ -z ${LAUNCH_POSTGRES_BIN:-} ]]; then
    cargo build --locked --package epoch-tests --bin launch-postgres
    LAUNCH_POSTGRES_BIN=$CARGO_TARGET_DIR/debug/launch-postgres
fi
work=$(mktemp -d)
cd "$work"
trap 'jobs -p | xargs -r kill; wait; rm -r "$work"' EXIT

coproc launcher { exec "$LAUNCH_POSTGRES_BIN" --superuser bench --fsync; }
read -r server <&"${launcher[0]}"
PGHOST=$(jq -r .folder <<<"$server")
PGPORT=$(jq -r .port <<<"$server")
# Flush the new server's files, so that the kernel does not write them back during a measurement.
sync --file-system "$PGHOST"
export PGHOST PGPORT PGUSER=bench PGDATABASE=postgres EPOCHCTL_ENDPOINTS=127.0.0.1:7700
epochd dev --client-port 7700 --peer-port 7710 --admin-port 7720 2>dev.log &
until grep -qs 'the cluster is ready' dev.log; do kill -0 $!; sleep 0.1; done

epochctl guard install --database postgresql:// >/dev/null 2>&1 \
    --pin "$(epochctl key pin --root epochd-data/root-key.json)"
