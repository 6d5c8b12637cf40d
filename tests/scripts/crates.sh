# shellcheck shell=bash
# Builds each Rust library from its own package, as a registry's user would.
set -euo pipefail

# Cargo keeps what it has unpacked of a version, by the folder that it came from. In the same folder
# as before, it would build each library against old copies of the others.
packages=$(mktemp -d)
trap 'rm -rf "$packages"' EXIT
# epoch-lab is an optional dependency of epoch-guard.
cargo package --locked --allow-dirty --target-dir "$packages" --config profile.dev.debug=false \
    -p epoch-clock -p epoch-core -p epoch-proto -p epoch-resolver -p epoch-client -p epoch-lab -p epoch-guard
