# shellcheck shell=bash
# How scripts/test calls cargo-nextest. The functions act on the tier $tier, and on the tests that
# match the filterset $selected and whose names contain one of $filters.

# The cargo options that select the build to test.
build=(--workspace)

# Creates the folder $scratch, which is removed when the script ends.
start_session() {
    scratch=$(mktemp -d --tmpdir epochd-test.XXXXXX)
    # Under root, PostgreSQL runs as nobody, and must reach its template in this folder.
    chmod 711 "$scratch"
    trap 'rm -rf "$scratch"' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
    touch "$scratch"/{summaries,causes}
    # Many container images set this variable. Each Python process would then compile all its imports.
    unset PYTHONDONTWRITEBYTECODE
    export PYTHONPYCACHEPREFIX=$scratch/bytecode
}

# nextest SUBCOMMAND OPTION...
nextest() {
    local selection=(--filterset "$selected")
    [[ $tier == core ]] || selection+=(--run-ignored "${ignored:-all}")
    [[ $tier != long-* ]] || selection+=(--profile long)
    "$tools/nextest/bin/cargo-nextest" nextest "$@" "${build[@]}" --locked "${selection[@]}" -- "${filters[@]}"
}

# Prints each selected test's binary and name.
list_tests() {
    nextest list --cargo-quiet --message-format oneline
}

# Installs and uses the tools that the selected tests name in their `#[ignore]` reasons.
provide_tools() {
    local names tool
    [[ $tier != core ]] || return 0
    names=$(ignored=only list_tests | cut -d' ' -f2)
    [[ -n $names ]] || return 0
    # nextest does not show the reasons. `cargo test` prints them for the tests that it ignores.
    # shellcheck disable=SC2086
    cargo --quiet test --workspace --tests --locked -- --format pretty --exact $names >"$scratch/reasons"
    for tool in $(tools_in_reasons <"$scratch/reasons"); do
        # The tests that do not need this tool can still run.
        need_tools "$tool" </dev/null || echo "FAILED: $tool could not be installed" >>"$scratch/causes"
    done
}

# run_tests TITLE: runs the selected tests.
run_tests() {
    local threads=(--test-threads "$jobs")
    $is_captured || threads=(--no-capture)
    # The tests of one run share one `initdb`. The previous run may have had another PostgreSQL.
    local -x EPOCHD_TEST_POSTGRES_TEMPLATE=$scratch/postgres
    rm -rf "$EPOCHD_TEST_POSTGRES_TEMPLATE"
    logged "$1" nextest run --no-tests pass "${threads[@]}" || true
}

# logged TITLE COMMAND...: runs a command, records its result for print_results, and returns its status.
logged() {
    local log=$target/failed-tests/${1//[^a-zA-Z0-9]/-}.log code=0
    mkdir -p "${log%/*}"
    # `tee` ignores signals, because an interrupted nextest still writes while it stops its tests.
    "${@:2}" </dev/null 2>&1 | (trap '' INT TERM HUP && exec tee "$log") || code=$?
    sed -n "s/^ *Summary \[ */$1: [/p" "$log" >>"$scratch/summaries"
    if ((code == 0)); then
        rm "$log"
    else
        echo "FAILED: $1. The whole output is in $log"
        print_causes "$log"
    fi >>"$scratch/causes"
    return $code
}

# Prints the failed tests in the log $1, each with the lines that most likely say why it failed.
print_causes() {
    tr -d '\0' <"$1" | LC_ALL=C awk '
        # nextest prints the output of the failed tests after its summary.
        /^ *Summary \[/ { count = 0 }
        # A failed test, or a failed case in a suite of pytest.
        /^ *(FAIL|TIMEOUT|ABORT|SIG[A-Z]+) (\+ LEAK )?\[|^ *(E   |FAILED )/ { left = 1 }
        # An error or a panic in Rust, or the failed cases in a suite of Node.js.
        /^ *(Error: |error(\[.*\])?: |thread .* panicked at |✖ failing tests:)/ { left = 8 }
        /^ *(note: run with|[Ss]tack backtrace:|std(out|err) ─|error: test run failed|Cancelling due to)/ { left = 0 }
        left > 0 && /[^ ]/ { lines[count++] = substr($0, 1, 300); left-- }
        END { for (i = 0; i < count; i++) print lines[i] }'
}

# Repeats each run's summary and each failure's cause, because a CI service may keep only the last
# lines. Exits with 1 if anything failed.
print_results() {
    echo
    cat "$scratch"/{summaries,causes}
    [[ ! -s $scratch/causes ]] || exit 1
}
