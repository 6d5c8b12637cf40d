# shellcheck shell=bash
# Runs tests side by side, each in a process of its own. Installing cargo-nextest would mean compiling
# it. `cargo test` stops no test that hangs, and cannot give one test the whole machine.
#
# Invariant: a test counts as passed only if it ran and said so. One that hangs, or lacks a tool, fails.
# No test is retried.

# A light test takes one slot, a heavy one two, and one that runs alone takes all.
SLOTS_PER_CORE=3
slots=$(($(nproc) * SLOTS_PER_CORE))
# A test that takes longer has hung.
seconds_max=900
is_captured=true
# A test that needs the machine with the current settings, whatever its row says.
also_alone=
# Runs its arguments. With autogroups (see sched(7)), each session gets an equal share of the processor,
# so light tests would starve a heavy one's nodes. Niceness 3 halves a share. Without root, the kernel
# accepts one such change in 100 ms.
# shellcheck disable=SC2016
WITH_HALF_A_SHARE='for _ in 1 2 3 4 5 6; do
    [ -w /proc/self/autogroup ] || break
    echo 3 2>/dev/null >/proc/self/autogroup && break
    sleep 0.1
done
exec "$@"'

passed=0
failures=()
declare -A is_installed cause_of

# Creates $scratch, and has the end of this script stop all tests. A failed test's output stays in $1.
start_runner() {
    kept=$1
    scratch=$(mktemp -d --tmpdir epochd-test.XXXXXX)
    # Root's PostgreSQL runs as nobody.
    chmod 711 "$scratch"
    mkfifo "$scratch/results"
    exec {results}<>"$scratch/results"
    trap 'kill $(jobs -pr) 2>/dev/null || true; wait; rm -rf "$scratch"' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
    # Many systems start with 1,024, and some tests open more connections.
    ulimit -Sn "$(ulimit -Hn)"
    # Many container images set the first. Each Python process would then compile all its imports.
    unset PYTHONDONTWRITEBYTECODE
    export PYTHONPYCACHEPREFIX=$scratch/bytecode
}

runs_alone() {
    [[ ${load_of[$1]} == alone || $1 == "$also_alone" ]]
}

# Sets `weight` to the slots that the test $1 takes.
weigh() {
    if runs_alone "$1"; then
        weight=$slots
    elif [[ ${load_of[$1]} == heavy ]]; then
        weight=$((slots < 2 ? slots : 2))
    else
        weight=1
    fi
}

# Kills what is left of the session $1, such as the servers of a test that was stopped.
kill_session() {
    local file
    for file in $(grep -lsE "\) . [0-9]+ [0-9]+ $1 " /proc/[0-9]*/stat); do
        kill -KILL "${file//[^0-9]/}" 2>/dev/null || true
    done
}

# Runs the test $1 in a session of its own. Succeeds only if it passed. Call it in a subshell.
run_one() {
    local output=$scratch/$1 code=0 session
    local command=("${program_of[$1]}" --exact "${1#*::}" --include-ignored --nocapture --color never)
    [[ $1 != script::* ]] || command=(bash "${program_of[$1]}")
    command=(timeout --kill-after 10 "$seconds_max" "${command[@]}")
    [[ ${load_of[$1]} != light ]] || command=(sh -c "$WITH_HALF_A_SHARE" sh "${command[@]}")
    : >"$output"
    # shellcheck disable=SC2086
    use_tools ${tools_of[$1]}
    cd "${folder_of[$1]}" || return
    # `timeout` passes the signal on, and gives the test time to clean up.
    trap 'kill $(jobs -pr) 2>/dev/null' INT TERM HUP
    setsid "${command[@]}" </dev/null &>>"$output" {results}>&- &
    session=$!
    if ! $is_captured; then
        tail --pid "$session" --sleep-interval 0.1 --lines +1 --follow "$output" &
    fi
    wait "$session" || code=$?
    until wait; do :; done
    kill_session "$session"
    ((code == 0)) || return 1
    # A program also exits with 0 if it has no such test.
    [[ $1 == script::* ]] || grep -q 'test result: ok. 1 passed' "$output"
}

# Runs the test $1 in the background, and writes its verdict, seconds and name to $results.
start_one() {
    {
        SECONDS=0 verdict=ok
        run_one "$1" || verdict=FAILED
        [[ $verdict == ok ]] || ((SECONDS < seconds_max)) || verdict=HUNG
        echo "$verdict $SECONDS $1" >&"$results"
    } &
}

# Prints the lines of the output $1 that most likely say why the test failed.
print_cause() {
    local first='^(test .* \.\.\. )?Error: |^thread .* panicked at ' at
    local last='^([Ss]tack backtrace:|note: run with)|(^|\.\.\. )FAILED$'
    at=$(grep -a -n -E "$first" "$1" | tail --lines 1 | cut -d: -f1) || true
    {
        # What pytest and Node.js say of a suite's failed cases.
        grep -a -m5 -E '^(E   |FAILED |ERROR \S+\.py)' "$1" || true
        grep -a -m1 -A5 '^✖ failing tests:' "$1" || true
        if [[ -n $at ]]; then
            sed -n -E "$at,+15 { /$last/q; p }" "$1"
        else
            grep -a . "$1" | tail --lines 3 || true
        fi
    } | tr -d '\0' | LC_ALL=C sed -n -E '/./ { s/^(.{300}).*/\1/; s/^/    /p }'
}

# Waits until a test ends, reports it, and gives its slots back to `free`.
collect_one() {
    local verdict seconds test weight
    read -r -t $((seconds_max + 60)) -u "$results" verdict seconds test ||
        fail "a test's result never came: was a process of the runner killed?"
    weigh "$test"
    free=$((free + weight))
    printf '%-6s %4d s  %s\n' "$verdict" "$seconds" "$test"
    if [[ $verdict == ok ]]; then
        passed=$((passed + 1))
        return
    fi
    local name=$test${variant:+ ($variant)}
    failures+=("$name")
    cause_of[$name]=$(print_cause "$scratch/$test")
    mkdir -p "$kept"
    cp "$scratch/$test" "$kept/${name//::/.}.log"
    ! $is_captured || tail --lines 200 "$scratch/$test" | sed 's/^/    /'
}

# Installs the tools of the test $1. Fails, and records why, if one cannot be installed.
provide_for() {
    local tool
    for tool in ${tools_of[$1]}; do
        if [[ -z ${is_installed[$tool]:-} ]]; then
            is_installed[$tool]=true
            "$checkout/scripts/tools" "$tool" </dev/null || is_installed[$tool]=false
        fi
        if ! ${is_installed[$tool]}; then
            failures+=("$1 (not run: $tool could not be installed)")
            return 1
        fi
    done
}

# Runs these tests in their order. Those that run alone come last, so that no core idles before them.
run_tests() {
    local test shared=() alone=() free=$slots weight
    # The tests before these may have had another version of PostgreSQL.
    local -x EPOCHD_TEST_POSTGRES_TEMPLATE=$scratch/postgres
    rm -rf "$EPOCHD_TEST_POSTGRES_TEMPLATE"
    for test; do
        provide_for "$test" || continue
        if runs_alone "$test"; then alone+=("$test"); else shared+=("$test"); fi
    done
    for test in "${shared[@]}" "${alone[@]}"; do
        weigh "$test"
        while ((free < weight)); do collect_one; done
        free=$((free - weight))
        start_one "$test"
    done
    while ((free < slots)); do collect_one; done
}

# Repeats each failure's cause, because a CI service may keep only the last lines.
print_results() {
    local name
    echo
    for name in "${failures[@]}"; do
        echo "FAILED $name"
        [[ -z ${cause_of[$name]:-} ]] || echo "${cause_of[$name]}"
    done
    [[ ${#failures[@]} == 0 || ! -d $kept ]] || echo "The whole output of each is in $kept."
    echo "$passed passed, ${#failures[@]} failed"
}
