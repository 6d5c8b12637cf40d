# shellcheck shell=bash
# Runs scripts/test on a workspace of planted tests. It must pass only if every selected test passed.
set -euo pipefail
source "$(dirname "$0")/../../scripts/lib/common.sh"

work=$(mktemp -d --tmpdir 'epochd tiers.XXXXXX')
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{tests,target/tools}
cp -r "$checkout"/{scripts,.config} "$work"
ln -s "$target/tools/nextest" "$work/target/tools"
cd "$work"
unset CARGO_TARGET_DIR RUSTC_WORKSPACE_WRAPPER

# This stand-in records what it is asked to install, and fails for the tool in $BROKEN.
cat >scripts/tools <<'END'
#!/bin/sh
echo "$1" >>requested
[ "$1" != "${BROKEN:-}" ]
END
mkdir src
touch src/lib.rs
printf '[package]\nname = "epochd-machine"\nedition = "2024"\n[workspace]\n' >Cargo.toml
# nextest refuses a configuration that names a binary which the workspace lacks.
for binary in $(grep -oE 'binary\(\w+' .config/nextest.toml | cut -c8- | sort --unique); do
    [[ $binary == epochd_machine ]] || printf '[[test]]\nname = "%s"\npath = "src/lib.rs"\n' "$binary"
done | sed '/"system"/ { n; s|src/lib|tests/system| }' >>Cargo.toml
cat >tests/system.rs <<'END'
#[test] fn passes() {}
#[test] #[ignore = "needs tools (a, b): run scripts/test system"] fn needs_tools() {}
#[test] #[ignore] fn panics() { println!("{}", "noise\n".repeat(99)); panic!("the cause") }
#[test] #[ignore] fn leaves_a_server() {
    std::process::Command::new("sh").args(["-c", "exec 9>lock; flock 9; sleep 999 >/dev/null 2>&1 &"]).status().unwrap();
}
mod packages { #[test] #[ignore] fn is_left_out() { panic!("it ran") } }
END
cargo generate-lockfile --quiet --offline

# expect EXIT_CODE PATTERN ARGUMENT...: the last 20 lines of `scripts/test ARGUMENT...` must match PATTERN.
expect() {
    local output code=0
    output=$(scripts/test "${@:3}" 2>&1) || code=$?
    # shellcheck disable=SC2053
    [[ $code == "$1" && $(tail -n 20 <<<"$output") == *$2* ]] ||
        fail "scripts/test ${*:3}: expected $1 and '$2', got $code and: $output"
}

expect 0 'core: *1 test run: 1 passed*Other tiers'
expect 1 'system: *3 tests run: 2 passed*1 failed*FAIL*panics*the cause' all
flock --wait 60 lock true || fail "a test's server was left running"
expect 1 'it ran' is_left_out
expect 2 "'sytsem' is no tier" passes sytsem
expect 2 "'passes' is no tier, and is in no test's name in system" system passes
BROKEN=b expect 1 'b could not be installed' system needs_tools
rm requested
expect 0 '1 passed' system leaves_a_server
[[ $(<requested) == nextest ]] || fail "a test without tools had these installed: $(<requested)"
BROKEN=nextest expect 0 'test result: ok*Other tiers'
BROKEN=nextest expect 1 'this needs cargo-nextest' system
