# shellcheck shell=bash
# Functions for using the tools that scripts/tools installs. Each tool has a folder in $tools, with its programs in bin/.

tools=$target/tools

# Sets the environment for installed tools. Keeps EPOCHD_POSTGRES_BIN and EPOCHD_STORES_BIN if they are set.
use_tools() {
    local tool folder
    for tool; do
        # Resolve links, because PostgreSQL's user may have no access to the build folder.
        folder=$(realpath "$tools/$tool")
        PATH=$folder/bin:$PATH
        case $tool in
        postgres*) export EPOCHD_POSTGRES_BIN=${EPOCHD_POSTGRES_BIN:-$folder/env/bin} ;;
        s3) export EPOCHD_STORES_BIN=${EPOCHD_STORES_BIN:-$folder/bin} ;;
        node | mcp-conformance) PATH=$tools/nodejs/bin:$PATH ;;
        last-release) export EPOCHD_LAST_PROGRAMS=$folder/programs ;;
        last-wheel) export EPOCHD_LAST_WHEEL=$folder/python ;;
        go) export GOPATH=$folder/root/usr/share/gocode ;;
        esac
    done
}

# Whether `epochctl` would find a PostgreSQL to start.
has_postgres() {
    [[ -n ${EPOCHD_POSTGRES_BIN:-} ]] || command -v initdb >/dev/null ||
        compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null
}

# Prints the tools that the `#[ignore]` reasons on stdin name, as in "needs tools (node, postgres)".
tools_in_reasons() {
    sed -n 's/.*needs .*tools (\([^)]*\)).*/\1/p' | tr -s ', ' '\n' | sort --unique
}

# Installs tools, and uses them.
need_tools() {
    "$checkout/scripts/tools" "$@" || return
    use_tools "$@"
}

# build_python_package SOURCES BUILD_FOLDER OPTION...: builds the Python package of a checkout, and
# installs it with the tool uv.
build_python_package() {
    CARGO_TARGET_DIR=$2 MATURIN_PEP517_ARGS='--profile dev' \
        "$tools/uv/bin/uv" pip install --quiet --no-cache --reinstall-package epochd "${@:3}" \
        --constraint "$checkout/tests/tools/requirements.txt" \
        --build-constraint "$checkout/crates/epochd/packaging/requirements.txt" "$1/crates/epoch-python"
}
