# shellcheck shell=bash
# Each example program prints what its guide shows, and leaves no file behind.
set -euo pipefail
source "$(dirname "$0")/../../scripts/lib/common.sh"

export EPOCHD_BIN=${EPOCHD_BIN:-$target/debug/epochd}
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
# Under root, PostgreSQL runs as nobody, and must reach its files in this folder.
chmod 711 "$folder"

for example in python typescript rust pool; do
    guide=$checkout/crates/epochd/docs/workers/$example.md
    TMPDIR=$folder "$checkout/scripts/example" "$example" |
        diff <(sed -n '/^```text example$/,/^```$/{/^```/!p}' "$guide") -
    [[ -z $(ls -A "$folder") ]] || fail "the example $example left $(ls -A "$folder")"
done
