# shellcheck shell=bash
# Each language's example program prints what its guide shows, and leaves no file behind.
set -euo pipefail
source "$(dirname "$0")/../../scripts/lib/common.sh"

export EPOCHD_BIN=${EPOCHD_BIN:-$target/debug/epochd}
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
# Under root, PostgreSQL runs as nobody, and must reach its files in this folder.
chmod 711 "$folder"

for language in python typescript rust; do
    guide=$checkout/crates/epochd/docs/workers/$language.md
    TMPDIR=$folder "$checkout/scripts/example" "$language" |
        diff <(sed -n '/^```text example$/,/^```$/{/^```/!p}' "$guide") -
    [[ -z $(ls -A "$folder") ]] || fail "the $language example left $(ls -A "$folder")"
done
