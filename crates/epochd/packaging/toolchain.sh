# shellcheck shell=bash
# Release builds that also run on older systems than this one.

# RHEL 8, Debian 10 and Ubuntu 20.04 have this version of glibc or a newer one.
OLDEST_GLIBC=2.28
# The first macOS version for Apple silicon.
OLDEST_MACOS=11.0

# Installs requirements.txt into the folder $1, unless it is installed already, and puts the tools on the
# PATH.
use_build_tools() {
    local wanted=${BASH_SOURCE[0]%/*}/requirements.txt
    # The environment's Python is a link to the system's, which an upgrade may have removed.
    if ! cmp -s "$wanted" "$1/installed" || [[ ! -x $1/bin/python3 ]]; then
        echo "installing build tools in $1" >&2
        python3 -m venv --clear "$1" >&2 || fail "this needs Python 3.10 or later, with its venv module"
        "$1/bin/pip" install --quiet --disable-pip-version-check --requirement "$wanted" >&2
        cp "$wanted" "$1/installed"
    fi
    PATH=$1/bin:$PATH
}

# Makes cargo build for the oldest supported system, with the tools in the folder $1. On Linux, zig compiles
# and links, because it knows the symbols of each glibc version. `cargo zigbuild` and `maturin --zig` are not
# used: each would name its own linker, so all dependencies would be built twice.
target_oldest_system() {
    command -v cargo >/dev/null || fail "cargo is not on the PATH: install Rust"
    CARGO_BUILD_TARGET=$(rustc --print host-tuple)
    export CARGO_BUILD_TARGET MACOSX_DEPLOYMENT_TARGET=$OLDEST_MACOS
    [[ $(uname) == Linux ]] || return 0
    export CC=$1/bin/cc-glibc-$OLDEST_GLIBC
    export "CARGO_TARGET_$(tr a-z- A-Z_ <<<"$CARGO_BUILD_TARGET")_LINKER=$CC"
    # Call zig directly. Starting it through Python would take longer than compiling most C files does.
    CARGO_ZIGBUILD_ZIG_PATH=$(python3 -c 'import ziglang; print(ziglang.__path__[0])')/zig
    export CARGO_ZIGBUILD_ZIG_PATH CARGO_ZIGBUILD_PYTHON_PATH=false
    printf '#!/bin/sh\nexec cargo-zigbuild zig cc -- -fno-sanitize=all -target %s "$@"\n' \
        "$(uname -m)-linux-gnu.$OLDEST_GLIBC" >"$CC"
    chmod +x "$CC"
}
