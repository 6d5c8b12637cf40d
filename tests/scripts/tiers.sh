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
# nextest refuses a filter that names a package or a binary which the workspace lacks.
mkdir -p src machine/src
touch src/lib.rs machine/src/lib.rs
printf '[package]\nname = "epochd-machine"\nedition = "2024"\n' >machine/Cargo.toml
printf '[package]\nname = "epoch-tests"\nedition = "2024"\n[workspace]\nmembers = ["machine"]\n' >Cargo.toml
for binary in $(grep -ohE 'binary\(\w+' .config/nextest.toml scripts/lib/long.sh | cut -c8- | sort --unique); do
    touch "tests/$binary.rs"
done
cat >tests/system.rs <<'END'
#[test] fn passes() {}
#[test] #[ignore = "needs tools (a, b): run scripts/test all"] fn needs_tools() {}
#[test] #[ignore] fn panics() { println!("{}", "noise\n".repeat(99)); panic!("the cause") }
#[test] #[ignore] fn leaves_a_server() {
    std::process::Command::new("sh").args(["-c", "exec 9>lock; flock 9; sleep 999 >/dev/null 2>&1 &"]).status().unwrap();
}
mod packages { #[test] #[ignore] fn is_left_out() { panic!("it ran") } }
mod drills { mod slow { #[test] #[ignore] fn is_a_drill() {} } }
mod other { mod slow { #[test] #[ignore] fn fits_no_subject() {} } }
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
expect 1 'all: *4 tests run: 3 passed*1 failed*FAIL*panics*the cause' all
flock --wait 60 lock true || fail "a test's server was left running"
expect 1 'it ran' is_left_out
expect 2 "'lnog' is no tier" core passes lnog
expect 2 "long has no part 'long-drill'" long-drill
expect 2 "'passes' is no tier, and is in the name of no selected test" long-cluster passes
# Each long test is in exactly one part.
listed=$(scripts/test long --list 2>/dev/null)
parts=$(cut -d' ' -f1 <<<"$listed" | paste -sd ,)
[[ $parts == long-cluster,long-drills,long-libraries ]] || fail "the three long tests are in: $parts"
BROKEN=b expect 1 'b could not be installed' all needs_tools
rm requested
expect 0 '1 passed' all leaves_a_server
[[ $(<requested) == nextest ]] || fail "a test without tools had these installed: $(<requested)"
BROKEN=nextest expect 0 'test result: ok*Other tiers'
BROKEN=nextest expect 1 'this needs cargo-nextest' all
