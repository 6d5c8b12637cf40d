# shellcheck shell=bash
# Installs the two wheels into a fresh environment, and uses them with no Rust on the PATH. Prints how
# long that takes. The optional argument is a folder with the wheels. Without it, the script builds them.
# The script also runs on macOS.
set -euo pipefail
source "$(dirname "$0")/../../scripts/lib/common.sh"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
(($#)) || "$checkout/scripts/package" --out "$work" wheels
wheels=$(realpath "${1:-$work}")
cd "$work"
cp "$checkout/crates/epochd/docs/examples/test_late_writer.py" "$checkout/tests/interop/test_programs.py" .

as_user() { env -i HOME="$work" PATH="$work/venv/bin" "$@"; }

SECONDS=0
"${EPOCHD_PYTHON:-python3}" -m venv venv
as_user pip install --quiet --no-index --find-links "$wheels" 'epochd[programs]'
venv/bin/pip install --quiet --disable-pip-version-check --constraint "$checkout/tests/tools/requirements.txt" \
    pytest pytest-xdist
as_user pytest --quiet test_late_writer.py
echo "from an empty folder to the end of the tests: $SECONDS s"
as_user pytest --quiet -n 4 test_late_writer.py
as_user pytest --quiet test_programs.py
