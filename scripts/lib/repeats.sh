# shellcheck shell=bash
# The tiers that repeat other tiers' tests with other settings.

# repeat VARIANT PATTERN...: runs the tests that match a pattern, and the command line's filters.
# If there are any, the command in $prepare runs first.
repeat() {
    local variant=$1 pattern test chosen=() count
    [[ -z $also_alone || -n ${program_of[$also_alone]:-} ]] || fail "scripts/lib/repeats.sh: there is no test $also_alone"
    for pattern in "${@:2}"; do
        count=0
        for test in "${tests[@]}"; do
            # shellcheck disable=SC2053
            [[ $test == $pattern ]] || continue
            count=$((count + 1))
            ! passes_filters "$test" || chosen+=("$test")
        done
        ((count > 0)) || fail "scripts/lib/repeats.sh: no test matches $pattern: correct it"
    done
    if ((${#chosen[@]})) && ! $is_listing && ! ${prepare:-true}; then
        failures+=("$variant (not run: its tools could not be installed)")
        return
    fi
    run_or_list "${chosen[@]}"
}

# Every driver, framework and interleaving, where the other tiers take a sample.
repeat_full-size() {
    local -x EPOCHD_LONG=1
    # It starts 16 Python processes at once, and each writes 20 times a second.
    local also_alone=system::python::workers_go_on_unattended_after_failovers_restores_and_upgrades
    repeat full-size 'system::python::!(a_holder_goes_on_*)' 'system::@(typescript|proxies|openapi)::*' \
        script::browser 'system::conformance::*' \
        'system::git::late::*' 'system::objects::*late_write*' 'system::gateway::load::*' 'system::drills::check::*' \
        'system::identity::leases::*' 'system::audit::witness::*' 'system::drills::lock::a_second_*'
}

# The tests that draw at random, with a new seed and many more draws.
repeat_soak() {
    local -x EPOCH_SEED=${EPOCH_SEED:-$((RANDOM << 15 | RANDOM))}
    local -x EPOCH_FAILOVER_SECONDS=300 # nodes killed under load
    local -x EPOCH_CHURN_SECONDS=300    # a pool of a million names taken and released
    local -x EPOCH_ROUNDS=8             # of each drill's faults
    local -x EPOCH_DEAD_HOLDERS=100     # each followed by a leader change
    local -x EPOCH_WATCHERS=1000        # who watch while leaders are killed
    local -x EPOCH_DAMAGES=300          # to data folders and checkpoints
    local -x EPOCH_CRASHES=500000       # of logs on disks in memory
    local -x EPOCH_NODE_CRASHES=2000    # of nodes on such disks
    local -x EPOCH_STEPS=500000         # of the state machine, each promise checked
    local -x EPOCH_PEER_TRACES=300000   # of a peer that may have lost its log
    local -x EPOCH_CLUSTERS=10000       # simulated whole, under random faults
    local -x EPOCH_CALLS=100000         # through simulated gateways
    repeat "soak, EPOCH_SEED=$EPOCH_SEED" 'epochd_simulation::!(*::drawn_seeds_find::*)' 'system::@(failover|alive|damage)::*' \
        'system::storage::*churned*' 'system::watch::every_watch*' 'epochd_store::*::@(damage|crashes)::*' 'epoch_gateway::simulation::*each_*' \
        'epochd_machine::*::promises::*' 'epochd_consensus::*::traces::*' 'system::drills::!(rolled_back_node|large_session|*::*)'
    # Its calls wait while two nodes start, one after the other, and each round adds to what they
    # load. After eight rounds, unoptimised nodes take longer than a call's deadline.
    local also_alone=system::drills::rolled_back_node
    EPOCH_ROUNDS=4 repeat "soak, EPOCH_SEED=$EPOCH_SEED" "$also_alone"
}

# The Python package of this earlier release must keep writing while its guard is upgraded.
EARLIER_COMMIT=e51b367

# The guards and the clients on the oldest or the newest ($1) PostgreSQL and Python. They go in pairs:
# Python 3.9 gets Django 4.2, the last one that supports PostgreSQL 13.
repeat_on() {
    local -x EPOCHD_POSTGRES_BIN='' EPOCHD_PYTHON=$tools/python-$1/venv/bin/python
    local -x EPOCHD_RELEASE_PYTHON=$target/$EARLIER_COMMIT/venv/bin/python
    local prepare="prepare_versions $1"
    repeat "versions, $1" 'system::@(python|typescript|postgres)::*' 'system::conformance::!(outside::*)' \
        'system::manual::the_postgres*'
}

prepare_versions() {
    "$checkout/scripts/tools" "postgres-$1" "python-$1" || return
    EPOCHD_POSTGRES_BIN=$(realpath "$tools/postgres-$1/env/bin")
    install_client "$checkout" "$target/python-client" "$EPOCHD_PYTHON" || return
    prepare_earlier_client
}

prepare_earlier_client() {
    local sources=$target/$EARLIER_COMMIT
    (export_commit $EARLIER_COMMIT) || return
    "$checkout/scripts/tools" uv cpython || return
    "$tools/uv/bin/uv" venv --quiet --clear --python "$tools/cpython/env/bin/python" "$sources/venv" || return
    install_client "$sources" "$sources/target" "$EPOCHD_RELEASE_PYTHON" 'psycopg[binary]'
}

# install_client SOURCES BUILD_FOLDER PYTHON [PACKAGE...]: builds and installs the Python package.
install_client() {
    CARGO_TARGET_DIR=$2 MATURIN_PEP517_ARGS='--profile dev' \
        "$tools/uv/bin/uv" pip install --quiet --no-cache --reinstall-package epochd --python "$3" \
        --constraint "$checkout/tests/tools/requirements.txt" \
        --build-constraint "$checkout/crates/epochd/packaging/requirements.txt" "$1/crates/epoch-python" "${@:4}"
}

repeat_versions() {
    repeat_on oldest
    repeat_on newest
    local -x EPOCHD_IMITATE_MACOS=true
    repeat 'versions, as on macOS' 'system::run::*'
}
