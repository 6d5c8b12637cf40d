# shellcheck shell=bash
# A program that compiles against the public crates of the last release must compile against these,
# unless their version announces a break.
set -euo pipefail
source "$(dirname "$0")/../../scripts/lib/common.sh"

PUBLIC_CRATES=(epoch-core epoch-proto epoch-client epoch-guard)

export_commit "$LAST_RELEASE_COMMIT"
# A new error reason is no break. A new variant of any other exhaustive enum is one.
sed -i 's/^ *pub enum Reason {/#[cfg_attr(doc, non_exhaustive)] &/' "$target/$LAST_RELEASE_COMMIT/crates/epoch-core/src/reason.rs"
cd "$checkout"
# Without a shared build folder, the dependencies would be built anew for each crate and each version.
export CARGO_BUILD_BUILD_DIR=$target/semver-checks/build
export CARGO_PROFILE_DEV_DEBUG=false
cargo semver-checks --baseline-root "$target/$LAST_RELEASE_COMMIT" --all-features "${PUBLIC_CRATES[@]/#/--package=}"
