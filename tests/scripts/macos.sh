# shellcheck shell=bash
# Type-checks and lints the programs and the clients for macOS on Apple silicon. It needs no Mac,
# because it compiles no C and links nothing.
set -euo pipefail
source "$(dirname "$0")/../../scripts/lib/common.sh"
source "$checkout/scripts/lib/tools.sh"

PLATFORM=aarch64-apple-darwin
if [[ ! -d $(rustc --print target-libdir --target $PLATFORM) ]]; then
    need_tools rust-macos
    PATH=$tools/rust-macos/env/bin:$PATH
fi

export "CC_${PLATFORM//-/_}=true" "AR_${PLATFORM//-/_}=true"
# The Rust of the tool rust-macos is older than the workspace asks for.
cargo clippy --locked --keep-going --ignore-rust-version --target $PLATFORM --target-dir "$target/macos" \
    "${PROGRAMS[@]/#/--package=}" --package epoch-python -- -D warnings
