# shellcheck shell=bash
# scripts/test, on a workspace of planted tests: it passes only if every chosen test ran and passed.
set -euo pipefail

work=$(mktemp -d --tmpdir 'epochd runner.XXXXXX')
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{src,tests/scripts}
cp -r scripts "$work"
cd "$work"
unset CARGO_TARGET_DIR RUSTC_WORKSPACE_WRAPPER

printf '[package]\nname = "planted"\nedition = "2024"\n[workspace]\n' >Cargo.toml
cat >src/lib.rs <<'END'
#[test] fn passes() {}
#[test] fn panics() { println!("Error: an expected one\n\n\n\n\n\n\n\n\n\n"); panic!("the cause") }
#[test] #[ignore] fn is_ignored() { panic!("it ran") }
#[test] fn exits_early() { std::process::exit(0) }
#[test] fn hangs() { loop { std::thread::park() } }
#[test] fn lacks_a_tool() {}
END
# Each of the pair ends only if the other runs at the same time.
mkfifo meeting
echo 'echo >meeting' >tests/scripts/pair_a.sh
echo 'cat meeting && touch met' >tests/scripts/pair_b.sh
echo 'test -e met' >tests/scripts/solo.sh
cargo generate-lockfile --quiet --offline
ROWS=('script::solo core alone' 'script::* core light' '*::passes core light' '*::lacks_* guards light unknown')
REST='planted::* cluster heavy'

table() { printf '%s\n' "$@" >tests/tiers.txt; }

# expect EXIT_CODE PATTERN ARGUMENT...
expect() {
    local output code=0
    output=$(scripts/test "${@:3}" 2>&1) || code=$?
    # shellcheck disable=SC2053
    [[ $code != "$1" || $output != *$2* ]] || return 0
    echo "scripts/test ${*:3}: expected $1 and '$2', got $code and: $output"
    exit 1
}

table "${ROWS[@]}"
expect 1 'in no tier*planted::is_ignored'
table "${ROWS[@]}" "$REST" 'renamed::* core light'
expect 1 'no test is left for renamed'
table "${ROWS[@]}" 'planted::* clutser light'
expect 1 "'clutser' is no tier"
table "${ROWS[@]}" 'planted::* core light postgres'
expect 1 'may need no tool'

table "${ROWS[@]}" "$REST"
expect 0 '4 passed, 0 failed*Left out: cluster*scripts/test all*Left out: slow*scripts/test long'
expect 1 'the cause*FAILED planted::panics*the cause*1 passed, 1 failed' passes panics
expect 1 'it ran' is_ignored --no-capture
expect 1 '0 passed, 1 failed' exits_early
expect 1 'not run: unknown could not be installed*4 passed, 1 failed' all --except cluster
expect 2 "'gaurds' is no tier" passes gaurds
expect 2 'leaves no test' --except core
cat >tests/scripts/stopped.sh <<'END'
# A builtin, because `timeout` sends its signal twice, and the second one would end a command.
trap ': >cleaned; exit 1' TERM
# The parent of `timeout` is the runner's worker. Each passes a signal on only once it waits.
read -r _ _ _ worker _ <"/proc/$PPID/stat"
for process in "$PPID" "$worker"; do
    until [[ $(<"/proc/$process/stat") == *') S '* ]]; do :; done
done
kill -HUP "$worker"
cat meeting &
wait
END
expect 1 '0 passed, 1 failed' stopped
[[ -e cleaned ]] || { echo 'a stopped test could not clean up' && exit 1; }
sed -i 's/^seconds_max=.*/seconds_max=1/' scripts/lib/runner.sh
expect 1 'HUNG*0 passed, 1 failed' hangs

for script in scripts/*; do
    [[ -d $script || $("$script" --help) == "usage: $script"* ]] || { echo "$script has no --help" && exit 1; }
done
for mistake in 'postgres 0 x' 'history cost 0' 'stores --quick' 'gateway --memory=x' 'catch-up --kill' 'cpu 1 2'; do
    code=0
    # shellcheck disable=SC2086
    scripts/bench --of $mistake 2>/dev/null || code=$?
    ((code == 2)) || { echo "scripts/bench --of $mistake exits with $code" && exit 1; }
done
