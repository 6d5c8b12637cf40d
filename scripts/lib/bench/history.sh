# shellcheck shell=bash
# Measures what the history of grants costs. Starts its own clusters.
#   scripts/bench --of history cost [PAIRS]      acquires beside a cluster at format 2, which has no history
#   scripts/bench --of history scale [FLAG...]   memory and disk with 10 million events
set -euo pipefail
[[ $1 == cost ]] || exec cargo run --locked --release --package epoch-tests --bin history-scale -- "${@:2}"
source "$(dirname "$0")/../common.sh"

# The commit of 0.2.0. No later release can start a cluster without a history.
COMMIT=ef3c6c9f
export_commit $COMMIT
(cd "$target/$COMMIT" && cargo build --locked --profile dist --package epochd --target-dir target)
epochd=$target/$COMMIT/target/dist/epochd
cargo build --locked --profile dist --package epoch-bench

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
for format in 2 3; do
    cat >"$work/epochd-$format" <<END
#!/usr/bin/env bash
[[ \$1 != init ]] || set -- "\$@" --format $format
exec ${epochd@Q} "\$@"
END
done
chmod +x "$work"/epochd-*
for pair in $(seq "${2:-9}"); do
    for format in $((2 + pair % 2)) $((3 - pair % 2)); do
        "$target/dist/epoch-bench" acquire --clients 256 --duration 3s --repetitions 1 --no-etcd \
            --epochd "$work/epochd-$format" --epochctl "$EPOCHCTL_BIN" --out "$work/report.json" >"$work/log" 2>&1 ||
            { cat "$work/log" >&2 && exit 1; }
        jq -c --argjson pair "$pair" --argjson format "$format" \
            '.results[] | select(.figure == "rate") | {$pair, $format, value: .epochd.median}' "$work/report.json"
        rm "$work/report.json"
    done
done | jq -rs 'def median: sort | .[length / 2 | floor];
    (group_by(.pair) | map(sort_by(.format) | map(.value))) as $pairs
    | ($pairs | map(.[1] / .[0] * 1000 | round / 1000)) as $ratios
    | "acquires a second: without \($pairs | map(.[0]) | median | round),"
    + " with \($pairs | map(.[1]) | median | round), ratio \($ratios | median) (\($ratios | min) to \($ratios | max))"'
