# shellcheck shell=bash
# Type-checks and lints the programs and the clients for macOS on Apple silicon. It needs no Mac,
# because it compiles no C and links nothing.
set -euo pipefail
source "$(dirname "$0")/../../scripts/lib/common.sh"
source "$checkout/scripts/lib/tools.sh"

PLATFORM=aarch64-apple-darwin
lints=(-D warnings)
if [[ ! -d $(rustc --print target-libdir --target $PLATFORM) ]]; then
    need_tools rust-macos
    PATH=$tools/rust-macos/env/bin:$PATH
    # This Rust is older than the workspace's, so its clippy misses some lints that the code expects.
    lints+=(-A unfulfilled-lint-expectations)
fi

export {CC,CXX,AR}"_${PLATFORM//-/_}=true"
cargo clippy --locked --keep-going --ignore-rust-version --target $PLATFORM --target-dir "$target/macos" \
    "${PROGRAMS[@]/#/--package=}" --package epoch-python -- "${lints[@]}"
