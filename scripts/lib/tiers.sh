# shellcheck shell=bash
# Which tests there are, and the tier of each.
#
# Invariant: the tests are listed from the build, never from the table. So a test that the table has
# forgotten is an error, and cannot go unrun.

TIERS_OF_ALL=(core cluster drills guards clients operations)
# These have no tests of their own. Each repeats others, as repeats.sh says.
REPEATING_TIERS=(full-size soak versions)
TIERS_OF_LONG=(slow optimised "${REPEATING_TIERS[@]}" packages)
# In the long tiers, these crates' tests are bound by their own CPU time.
OPTIMISED_CRATES=(epochd-machine epochd-store epochd-simulation)

# A test is named after its program, as in epoch_core::scope::…, system::failover::… or script::wheels.
# `tests` has them in the order of the table's rows, which is the order in which they start.
tests=()
declare -A program_of folder_of tier_of load_of tools_of

# add_test NAME PROGRAM FOLDER
add_test() {
    [[ -z ${program_of[$1]:-} ]] || fail "two tests are called $1: rename one"
    tests+=("$1")
    program_of[$1]=$2
    folder_of[$1]=$3
}

# for_built_tests COMMAND: reads the messages of `cargo build --message-format=json`, and runs
# `COMMAND NAME PROGRAM FOLDER` for each test of each test program.
for_built_tests() {
    local message folder name program listing line
    local artifact='"manifest_path":"([^"]*)/Cargo.toml","target":\{[^}]*"name":"([^"]*)".*"executable":"([^"]*)"'
    while read -r message; do
        [[ $message =~ $artifact ]] || fail "cargo's message has an unknown form: $message"
        folder=${BASH_REMATCH[1]} name=${BASH_REMATCH[2]} program=${BASH_REMATCH[3]}
        listing=$("$program" --list --format terse </dev/null) || fail "$program does not list its tests"
        while read -r line; do
            [[ $line != *': test' ]] || "$1" "$name::${line%: test}" "$program" "$folder"
        done <<<"$listing"
    done < <(grep -E '"profile":\{[^}]*"test":true')
}

# replace_program NAME PROGRAM
replace_program() {
    program_of[$1]=$2
}

# If one of these tests is in an optimised crate, gives those crates' tests an optimised build.
optimise_tests() {
    local test is_needed=false
    for test; do
        ! is_among "${folder_of[$test]##*/crates/}" "${OPTIMISED_CRATES[@]}" || is_needed=true
    done
    $is_needed || return 0
    cargo test --no-run --locked --profile long "${OPTIMISED_CRATES[@]/#/--package=}" \
        --lib --test model \
        --message-format=json-render-diagnostics >"$scratch/optimised"
    for_built_tests replace_program <"$scratch/optimised"
}

# run_on_release_builds TEST...: EPOCHD_BIN, EPOCHCTL_BIN and EPOCHD_RELEASE_BIN save their builds.
run_on_release_builds() {
    [[ -n ${EPOCHD_BIN:-} && -n ${EPOCHCTL_BIN:-} ]] || cargo build --release --locked -p epochd -p epochctl
    local -x EPOCHD_BIN=${EPOCHD_BIN:-$target/release/epochd} EPOCHCTL_BIN=${EPOCHCTL_BIN:-$target/release/epochctl}
    if [[ -z ${EPOCHD_RELEASE_BIN:-} && $* == *::@(addresses|health|manual|ordinary_hosts|rolling)::* ]]; then
        local sources=$target/$RELEASE_COMMIT
        export_commit $RELEASE_COMMIT
        (cd "$sources" && CARGO_TARGET_DIR=target cargo build --release --locked -p epochd)
        local -x EPOCHD_RELEASE_BIN=$sources/target/release/epochd
    fi
    run_tests "$@"
}

add_script_tests() {
    local script
    for script in "$checkout"/tests/scripts/*.sh; do
        add_test "script::$(basename "$script" .sh)" "$script" "$checkout"
    done
}

# Gives each test its row of the table $1. Fails unless each test has a row, and each row a test.
assign_tiers() {
    local pattern tier load needed test left=("${tests[@]}") unmatched
    tests=()
    while read -r pattern tier load needed; do
        if ! is_among "$tier" "${TIERS_OF_ALL[@]}" "${TIERS_OF_LONG[@]}" || is_among "$tier" "${REPEATING_TIERS[@]}"; then
            fail "$1: '$tier' is no tier for $pattern"
        fi
        is_among "$load" light heavy alone || fail "$1: the load of $pattern must be light, heavy or alone"
        [[ $tier != core || -z $needed ]] || fail "$1: $pattern is in core, which may need no tool"
        unmatched=()
        for test in "${left[@]}"; do
            # shellcheck disable=SC2053
            if [[ $test == $pattern ]]; then
                tests+=("$test")
                tier_of[$test]=$tier
                load_of[$test]=$load
                tools_of[$test]=$needed
            else
                unmatched+=("$test")
            fi
        done
        ((${#unmatched[@]} < ${#left[@]})) || fail "$1: no test is left for $pattern: correct or delete its row"
        left=("${unmatched[@]}")
    done < <(sed $'1s/^\xef\xbb\xbf//; s/\r$//' "$1" | grep -Ev '^\s*(#|$)')
    ((${#left[@]} == 0)) || fail "these tests are in no tier. Add a row to $1:$(printf '\n  %s' "${left[@]}")"
}
