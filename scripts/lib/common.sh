# shellcheck shell=bash
# Every script sources this file first. It also runs on macOS, so it keeps to bash 3.2 and uses no GNU options.

# If CDPATH is set, `cd` prints its destination, and may choose another folder.
unset CDPATH

checkout=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd -P)
target=${CARGO_TARGET_DIR:-target}
[[ $target == /* ]] || target=$checkout/$target
# The path is absolute, because tests change their working directory. The variable also overrides a
# target folder in cargo's settings.
export CARGO_TARGET_DIR=$target

PROGRAMS=(epochd epochctl epoch-gateway)
# The last release. The tests upgrade its clusters, guards and workers, and compare its crates' API.
# shellcheck disable=SC2034
LAST_RELEASE_COMMIT=ef3c6c9f

# fail MESSAGE [EXIT_CODE]
fail() {
    echo "${0##*/}: $1" >&2
    exit "${2:-1}"
}

bad_usage() {
    fail "$1. See scripts/${0##*/} --help" 2
}

# If the arguments ask for help, prints the comment at the top of the script, and exits.
offer_help() {
    local argument
    for argument; do
        if [[ $argument == -h || $argument == --help ]]; then
            sed -n '1d; /^#/!q; s/^# \{0,1\}//p' "$0"
            exit
        fi
    done
}

# is_among WORD WORDS...
is_among() {
    local word
    for word in "${@:2}"; do
        [[ $word != "$1" ]] || return 0
    done
    return 1
}

need_compilers() {
    command -v cargo >/dev/null || fail "cargo is not on the PATH: install Rust, from https://rustup.rs"
    command -v cc >/dev/null || fail "there is no C compiler: install one, such as Debian's build-essential"
}

# Builds the three programs with the cargo profile $1, and further arguments for cargo. Naming their
# packages keeps the features of the tests' packages out.
build_programs() {
    need_compilers
    (cd "$checkout" && cargo build --locked --profile "$1" "${PROGRAMS[@]/#/--package=}" "${@:2}")
}

# Copies the sources of the commit $1 into $target/$1.
export_commit() {
    mkdir -p "$target/$1"
    git -C "$checkout" archive "$1" | tar -C "$target/$1" -x ||
        fail "this needs the commit $1. In a shallow clone, run: git fetch --unshallow"
}
