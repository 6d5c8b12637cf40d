# shellcheck shell=bash
# Splits the nodes' CPU time for one acquire by part. It builds an epochd with symbols and frame pointers.
set -euo pipefail
command -v perf >/dev/null || { echo "perf is not on the PATH: install it" >&2 && exit 1; }
RUSTFLAGS=-Cforce-frame-pointers=yes cargo build --locked --profile profiling --package epochd
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

perf record --quiet -e cpu-clock -F 997 -g -o "$work/perf.data" -- epochctl bench acquire \
    --epochd "$CARGO_TARGET_DIR/profiling/epochd" --clients "${1:-256}" --calls single \
    --duration 6s --out "$work/report" >"$work/tables"
total=$(awk '/^servers. CPU/ { gsub(",", ""); print $6; exit }' "$work/tables")

# A sample belongs to the innermost frame that names a part. Allocating and copying therefore count
# for the part that called them.
perf script -i "$work/perf.data" -F ip,sym,dso | awk -v RS= -F '\n' -v total="$total" '
    function part_of(frame) {
        if (frame ~ /kernel\.kallsyms/) return "kernel"
        if (frame ~ /25519|sha512|epoch_core::(sign|claims)|handlers::certify/) return "signing"
        if (frame ~ /epochd_store::(state_cache|snapshot)|sled::|zstd|ZSTD/) return "checkpoints"
        if (frame ~ /epochd_store::|storage::log/) return "log"
        if (frame ~ /epochd_consensus::state::(apply|machine)/) return "apply"
        if (frame ~ /openraft::|epochd_consensus::|node::proposer/) return "Raft"
        if (frame ~ /epochd_(api|node)::/) return "handlers"
        if (frame ~ /h2::|hyper|tonic|axum|tower|rustls|aes_gcm|epochd_net::connections/) return "HTTP/2 and gRPC"
        return ""
    }
    # Skip the samples of the load generator, and of a node that gathers entropy at its start.
    /epochctl[^\/]*\)| jent_/ { next }
    {
        part = ""
        for (at = 1; at <= NF && part == ""; at++) part = part_of($at)
        samples[part == "" ? "runtime and other" : part]++
        all++
    }
    END {
        for (part in samples) printf "%7.1f µs  %s\n", total * samples[part] / all, part
        printf "%7.1f µs  all three nodes\n", total
    }' | sort -rn
