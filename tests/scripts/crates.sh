# shellcheck shell=bash
# Builds each Rust library from its own package, as a registry's user would.
set -euo pipefail

# Cargo caches an unpacked package by its version and the folder that it came from. If this script
# reused a folder, cargo would build each library against old copies of the others.
packages=$(mktemp -d)
trap 'rm -rf "$packages"' EXIT
# epoch-lab is packaged too, because it is an optional dependency of epoch-guard.
cargo package --locked --allow-dirty --target-dir "$packages" --config profile.dev.debug=false \
    -p epoch-core -p epoch-proto -p epoch-os -p epoch-client -p epoch-lab -p epoch-guard
