# shellcheck shell=bash
# Every script has --help, and scripts/bench refuses bad arguments before it builds anything.
set -euo pipefail

for script in scripts/*; do
    [[ -d $script || $("$script" --help) == "usage: $script"* ]] || { echo "$script has no --help" && exit 1; }
done
for mistake in 'postgres 0 x' 'history 0' 'stores --quick' 'gateway 1 2 3' 'catch-up --kill'; do
    code=0
    # shellcheck disable=SC2086
    scripts/bench --of $mistake 2>/dev/null || code=$?
    ((code == 2)) || { echo "scripts/bench --of $mistake exits with $code" && exit 1; }
done
