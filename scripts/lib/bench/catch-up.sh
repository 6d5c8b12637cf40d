# shellcheck shell=bash
# Runs tests/src/bin/catch-up.rs in a network namespace of its own, whose loopback is as slow as RATE.
set -euo pipefail
cargo build --locked --release --package epoch-tests --bin catch-up
export RATE="$1"
shift
# Use smaller packets than loopback's default of 64 KiB, so that tc limits the rate evenly.
exec unshare --net bash -c '
    set -e
    ip link set lo mtu 1500 up
    tc qdisc add dev lo root handle 1: htb default 1
    tc class add dev lo parent 1: classid 1:1 htb rate "$RATE" quantum 60000
    exec "$@"
' catch-up "$CARGO_TARGET_DIR/release/catch-up" "$@"
