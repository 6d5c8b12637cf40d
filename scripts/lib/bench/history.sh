# shellcheck shell=bash
# Measures what the history of grants costs. Starts its own clusters.
#   scripts/bench --of history cost [PAIRS]      acquires beside a cluster at format 2, which has no history
#   scripts/bench --of history scale [FLAG...]   memory, disk and searches with 10 million events
set -euo pipefail
[[ $1 == cost ]] || exec cargo run --locked --release --package epoch-tests --bin history-scale -- "${@:2}"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
for format in 2 3; do
    cat >"$work/epochd-$format" <<END
#!/usr/bin/env bash
[[ \$1 != init ]] || set -- "\$@" --format $format
exec ${EPOCHD_BIN@Q} "\$@"
END
done
chmod +x "$work"/epochd-*
for pair in $(seq "${2:-9}"); do
    for load in acquire:1 acquire:256 acquire-release:256; do
        for format in $((2 + pair % 2)) $((3 - pair % 2)); do
            "$EPOCHCTL_BIN" bench "${load%:*}" --clients "${load#*:}" --duration 3s --calls single \
                --repetitions 1 --epochd "$work/epochd-$format" --out "$work/out" >"$work/log" 2>&1 ||
                { cat "$work/log" >&2 && exit 1; }
            jq -c --arg load "$load" --argjson pair "$pair" --argjson format "$format" \
                '.results[] | select(.figure | test("^rate|^servers"))
                | {$load, figure, $pair, $format, value: .epochd.median}' "$work/out/report.json"
            rm -r "$work/out"
        done
    done
done | jq -rs 'def median: sort | .[length / 2 | floor];
    group_by(.load, .figure)[] | (group_by(.pair) | map(sort_by(.format) | map(.value))) as $pairs
    | ($pairs | map(.[1] / .[0] * 1000 | round / 1000)) as $ratios
    | "\(.[0].load) \(.[0].figure): without \($pairs | map(.[0]) | median | round),"
    + " with \($pairs | map(.[1]) | median | round), ratio \($ratios | median) (\($ratios | min) to \($ratios | max))"'
