# shellcheck shell=bash
# The parts of the tier long. Each must end within an hour on two cores, with its builds.

PARTS=(simulation soak load jobs cluster drills resources clients release state upgrade oldest newest libraries packages chart)

# The tests that `all` leaves out are in these modules.
LONG='test(/\b(slow|optimised|packages)::/)'
# The tests of these crates only compute, so long runs them on an optimised build.
OPTIMISED_CRATES=(epochd-machine epochd-store epochd-simulation)
# The tests whose results depend on the version of PostgreSQL or Python.
BY_VERSION='test(/^((conformance|postgres|python|typescript)::|manual::the_postgres)/) - test(conformance::outside::)'

# Prints a filterset for the long tests of the part $1. If several parts match a test, the first one in
# this list has it. So each long test runs exactly once.
long_tests_of() {
    local earlier='none()' part tests
    while read -r part tests; do
        [[ $part != "$1" ]] || { echo "$LONG & ($tests) - ($earlier)" && return; }
        earlier+=" | $tests"
    done <<'END'
simulation package(/^epochd-(machine|store|simulation)$/)
packages   test(/packages::installation$/)
chart      test(/packages::chart$/)
libraries  test(/\bpackages::/)
upgrade    test(/(last|the)_release|::an_upgrade_/)
state      test(/^limits::state::/)
release    test(/\boptimised::/)
resources  test(/^(conformance|drills::(mistakes|resource)|gateway|git|objects|paging|postgres)::/)
drills     test(/^drills::/)
clients    test(/^(endurance|python|python_jobs|typescript|verifiers|workflows)::/)
cluster    all()
END
    echo 'none()'
}

# Prints a filterset for the tests of `all` that the part $1 repeats, with other settings or tools.
repeated_tests_of() {
    case $1 in
    simulation) echo 'binary(epochd_simulation) | binary(epochd_store) & test(/::(damage|crashes)::/)
        | binary(epochd_machine) & test(::promises::)' ;;
    soak) echo 'binary(epochd_consensus) & test(::traces::)
        | binary(epoch_gateway) & test(/^simulation::.*each_/)
        | binary(system) & (
            test(/^(damage|openapi|audit::witness|drills::check|gateway::load|identity::leases)::/)
          | test(/^(drills::\w+$|drills::lock::a_second_|git::late::|objects::.*late_write|script::browser)/))' ;;
    load) echo 'binary(alone) | binary(system) & test(/^(alive::|proxies::|storage::.*churned|watch::every_watch)/)' ;;
    jobs) echo 'binary(system) & test(/^workflows::the_guides_jobs/)' ;;
    oldest) echo "binary(system) & ($BY_VERSION | test(/^run::/))" ;;
    newest) echo "binary(system) & $BY_VERSION" ;;
    *) echo 'none()' ;;
    esac
}

# Prints the filterset of the part $1.
tests_of_part() {
    echo "($(long_tests_of "$1")) | (($(repeated_tests_of "$1")) - $LONG)"
}

# Whether a selected test's name matches the extended regular expression $1.
has_tests() {
    grep -qE "$1" "$scratch/$tier.list"
}

# Runs the part that $tier names.
run_part() {
    case $tier in
    long-simulation)
        use_many_draws
        local build=(--cargo-profile long "${OPTIMISED_CRATES[@]/#/--package=}" --lib --test model)
        run_tests "$tier, EPOCH_SEED=$EPOCH_SEED"
        ;;
    long-soak | long-load | long-jobs)
        use_many_draws
        run_tests "$tier, EPOCH_SEED=$EPOCH_SEED"
        ;;
    # Python 3.9 gets Django 4.2, which is the last one that supports PostgreSQL 13.
    long-oldest) EPOCHD_IMITATE_MACOS=true run_on_version oldest ;;
    long-newest) EPOCHD_LONG=1 run_on_version newest ;;
    *) run_on_both_builds ;;
    esac
}

use_many_draws() {
    export EPOCH_SEED=${EPOCH_SEED:-$((RANDOM << 15 | RANDOM))}
    export EPOCHD_LONG=1              # every case and interleaving, instead of a sample
    export EPOCH_FAILOVER_SECONDS=300 # how long nodes are killed under load
    export EPOCH_CHURN_SECONDS=300    # how long names from a pool of a million are acquired and released
    export EPOCH_ROUNDS=8             # rounds of each drill's faults
    export EPOCH_DEAD_HOLDERS=100     # holders that die, each followed by a leader change
    export EPOCH_WATCHERS=1000        # clients that watch while leaders are killed
    export EPOCH_DAMAGES=300          # damaged data folders and checkpoints
    export EPOCH_CRASHES=500000       # crashes of a log on an in-memory disk
    export EPOCH_NODE_CRASHES=2000    # crashes of a node on an in-memory disk
    export EPOCH_STEPS=500000         # steps of the state machine, with every promise checked
    export EPOCH_PEER_TRACES=300000   # traces of a peer that may have lost its log
    export EPOCH_CLUSTERS=3000        # simulated clusters under random faults
    export EPOCH_CALLS=100000         # calls through simulated gateways
    export EPOCH_JOBS=10000           # jobs that read and then write, and hang at random points
}

# The tests in a module `optimised` start release builds of the programs, and the others the usual
# build. Setting EPOCHD_BIN and EPOCHCTL_BIN skips the release build.
run_on_both_builds() {
    local all=$selected
    if grep -qv 'optimised::' "$scratch/$tier.list"; then
        selected="($all) - test(optimised::)" run_tests "$tier"
    fi
    has_tests 'optimised::' || return 0
    [[ -n ${EPOCHD_BIN:-} && -n ${EPOCHCTL_BIN:-} ]] || logged 'release build' build_programs release || return 0
    export EPOCHD_BIN=${EPOCHD_BIN:-$target/release/epochd} EPOCHCTL_BIN=${EPOCHCTL_BIN:-$target/release/epochctl}
    selected="($all) & test(optimised::)" run_tests "$tier, release builds"
}

# Runs the selected tests on the oldest or the newest ($1) PostgreSQL and Python.
run_on_version() {
    local -x EPOCHD_POSTGRES_BIN EPOCHD_PYTHON=$tools/python-$1/venv/bin/python
    EPOCHD_POSTGRES_BIN=$(realpath "$tools")/postgres-$1/env/bin
    logged "installation of the $1 versions" install_versions "$1" || return 0
    run_tests "$tier"
}

# Installs the oldest or the newest ($1) PostgreSQL. If a selected test needs Python, it also installs
# that Python, and the package under test.
install_versions() {
    "$checkout/scripts/tools" "postgres-$1" || return
    grep -qx python <(tools_in_reasons <"$scratch/reasons") || return 0
    "$checkout/scripts/tools" "python-$1" uv || return
    build_python_package "$checkout" "$target/python-client" --python "$EPOCHD_PYTHON"
}
