"""Runs the same cases under `flock` and under `epochctl run`, and compares what they have seen.

Usage: compare.py EPOCHCTL [CASE...]
"""

import os
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from stage import Stage, ending, family, state_of, until

FLOCK = "flock lock"
#: A signal kills `flock` itself, and the command goes on alone. With this flag, `flock` becomes the
#: command, as if there were no wrapper.
NO_FORK = "flock --no-fork lock"
CASES = {}

SIGNALS = ["HUP", "INT", "QUIT", "ABRT", "USR1", "USR2", "ALRM", "TERM", "XCPU", "PROF", "WINCH"]
ASK = """sh -c 'echo $$ > pid; printf "Apply? "; read answer; echo "got $answer"'"""
SLEEP = "sh -c 'echo $$ > pid; exec sleep 600'"
#: What `ASK` prints. The terminal's echo of the command line does not match.
ASKED = r"\nApply\? "


def like(reference, *variants):
    """Registers a case, once for each variant of its last argument."""

    def register(case):
        for variant in variants:
            name = f"{case.__name__}-{getattr(variant, '__name__', variant)}"
            CASES[name] = (reference, lambda stage, variant=variant: case(stage, variant))
        if not variants:
            CASES[case.__name__] = (reference, case)

    return register


# Each of these returns the arguments of `kill` for the wrapper with this process id.


def process(pid):
    return [pid]


def group(pid):
    return [-pid]


def process_then_group(pid):
    """As `timeout` does. Without a wrapper the two signals may merge or not, so it sends one."""
    return [pid, -pid] if len(family(pid)) > 1 else [-pid]


def every_process(pid):
    return family(pid)


def by_program(pid):
    """As `pidof PROGRAM` lists them."""
    program = os.readlink(f"/proc/{pid}/exe")
    return [each for each in family(pid)[::-1] if os.readlink(f"/proc/{each}/exe") == program]


def counted(stage, pid):
    """Ends `count`. PWR takes the path of a signal that is passed on, so it comes after those."""
    os.kill(pid, signal.SIGPWR)
    command = stage.command()
    until(lambda: state_of(command) in (None, "Z"), "the command has ended")
    return sorted(stage.lines("signals"))


@like(NO_FORK, process, group, process_then_group, every_process, by_program)
def each_signal_arrives_once(stage, targets):
    job = stage.start(f"exec $W $P count {' '.join(SIGNALS)}")
    stage.command()
    ids = " ".join(map(str, targets(job.pid)))
    assert stage.run("; ".join(f"kill -{name} -- {ids}" for name in SIGNALS)) == (0, "", "")
    stage.lines("signals", len(SIGNALS))
    return counted(stage, job.pid), ending(job)


@like(FLOCK, "TERM", "INT", "HUP")
def a_fatal_signal_ends_the_wrapper_too(stage, name):
    job = stage.start(f"exec $W {SLEEP}")
    stage.command()
    os.killpg(job.pid, signal.Signals[f"SIG{name}"])
    return ending(job)


@like(FLOCK)
def exit_codes(stage):
    ends = ["exit 0", "exit 1", "exit 124", "exit 255", "kill -TERM $$", "kill -KILL $$"]
    return [stage.run(f"exec $W sh -c '{end}'") for end in ends]


@like(FLOCK)
def streams(stage):
    return [
        stage.run("$W sh -c 'read line; echo $line; echo error >&2'; cat", "one\ntwo\n"),
        stage.run("seq 300000 | $W cat | cksum"),
        stage.run("$W yes | head -1; echo ${PIPESTATUS[0]}"),
        stage.run("yes | $W true; echo ${PIPESTATUS[0]}"),
        stage.run("$W sh -c 'cat <&7 >&8' 7<<< more 8>&1"),
        stage.run("$W sh -c 'exec <&- >&- 2>&-; exit 3'"),
        stage.run("$W sh -c 'cat; echo done; exit 3' <&-"),
        stage.run("$W sh -c 'exit 3' <&- >&- 2>&-"),
    ]


@like(FLOCK)
def inheritance(stage):
    ids = "cut -d ' ' -f 5-8 /proc/self/stat"
    own = "umask; ulimit -a; nice; trap -p; grep SigBlk /proc/self/status"
    variables = "env | grep -v -e ^EPOCH -e ^_= -e ^W= -e PWD= -e ^TMPDIR= | sort | cksum"
    return [
        stage.run(f'[ "$({ids})" = "$($W {ids})" ] && echo same group and session'),
        stage.run(f"umask 027; ulimit -Sn 300; trap '' HUP TSTP; nice $W bash -c '{own}'"),
        stage.run(f"$W {variables}"),
        stage.run("env --ignore-signal=CHLD $W sh -c 'exit 3'"),
        stage.run("""echo 'echo "$#$1"' > plain; chmod +x plain; $W ./plain 'a b' ''"""),
        stage.run(r"$W printf %s $'\xff' $(seq 20000) | cksum"),
    ]


@like(FLOCK)
def a_question(stage):
    terminal = stage.terminal()
    return terminal.enter(f"$W {ASK}\n", ASKED), terminal.enter("yes\n")


@like(FLOCK)
def a_password(stage):
    terminal = stage.terminal()
    asked = terminal.enter("echo | $W $P password\n", r"Secret\? ")
    return asked, terminal.echoes(), terminal.enter("hunter2\n"), terminal.echoes()


@like(FLOCK)
def a_pager_after_it_has_the_terminal(stage):
    terminal = stage.terminal()
    line = "$W sh -c 'until test -e go; do sleep 0.02; done' | { $P password; : > go; }\n"
    return terminal.enter(line, r"Secret\? "), terminal.enter("q\n")


@like(FLOCK)
def a_full_screen_program(stage):
    terminal = stage.terminal()
    terminal.type("$W $P screen\n")
    stage.command()
    terminal.type("\x1bOA")
    stage.lines("keys")
    terminal.resize(30, 100)
    stage.lines("keys", 2)
    # The program leaves its screen, and only then stops itself.
    terminal.enter("\x1a")
    stage.until_stopped()
    terminal.enter("fg\n", r"\x1b\[\?1049h")
    until(lambda: not terminal.echoes(), "the program has set its modes")
    terminal.enter("xq")
    return stage.lines("keys"), terminal.enter("echo $?\n"), terminal.echoes()


@like(FLOCK)
def ctrl_c_ends_the_script_too(stage):
    terminal = stage.terminal()
    (stage.folder / "script").write_text(f"$W {SLEEP}; echo went on")
    terminal.enter("bash script\n", "script\r\n")
    stage.command()
    return terminal.enter("\x03"), terminal.enter("echo $?\n")


@like(NO_FORK)
def a_command_may_survive_ctrl_c(stage):
    terminal = stage.terminal()
    terminal.enter("$W $P count INT QUIT\n", "QUIT\r\n")
    stage.command()
    for count, key in enumerate("\x03\x1c\x03", 1):
        terminal.type(key)
        stage.lines("signals", count)
    signals = counted(stage, family(terminal.process.pid)[1])
    return signals, terminal.expect("ready> "), terminal.enter("echo $?\n")


@like(FLOCK)
def job_control(stage):
    terminal = stage.terminal()
    shown = [terminal.enter(f"$W {ASK}\n", ASKED), terminal.enter("\x1a")]
    stage.until_stopped()
    # In the background, the command's read stops the job again.
    terminal.enter("bg; until jobs -l | grep -q 'tty input'; do sleep 0.02; done\n")
    shown += [terminal.enter("jobs\n"), terminal.enter("fg\n", "answer\"'\r\n")]
    return shown, terminal.enter("yes\n"), terminal.enter("echo $?\n")


@like(FLOCK)
def ctrl_z_without_a_shell_does_nothing(stage):
    terminal = stage.terminal(f"echo; exec $W {ASK}")
    shown = terminal.expect(ASKED), terminal.enter("\x1a", r"\^Z")
    return shown, terminal.enter("yes\n", "got .*\n"), terminal.process.wait()


@like(NO_FORK)
def a_hang_up(stage):
    terminal = stage.terminal("exec $W $P count HUP")
    stage.command()
    terminal.hang_up()
    stage.lines("signals")
    return counted(stage, terminal.process.pid), terminal.process.wait()


def a_loss_at_a_prompt_gives_the_terminal_back(stage, revoke):
    """`flock` has no such case."""
    terminal = stage.terminal()
    terminal.enter("$W $P password\n", r"Secret\? ")
    subprocess.run(revoke, check=True, stdout=subprocess.DEVNULL)
    assert "EPOCH_SUPERSEDED" in terminal.expect("ready> ")
    assert terminal.echoes()
    assert "124" in terminal.enter("echo $?\n")


def seen(case, wrapper):
    with tempfile.TemporaryDirectory() as folder, Stage(Path(folder), wrapper) as stage:
        return case(stage)


def differs(epochctl, name):
    reference, case = CASES[name]
    expected = seen(case, reference)
    try:
        found = seen(case, f"{epochctl} run {name} --ttl 10m --")
    except (AssertionError, OSError, subprocess.TimeoutExpired) as error:
        found = error
    if found != expected:
        print(f"{name} differs\n  flock: {expected!r}\n  run:   {found!r}", flush=True)
    return found != expected


def main(epochctl, *names):
    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(lambda name: differs(epochctl, name), names or CASES))
    print(f"{results.count(False)} of {len(results)} cases are equal")
    if any(results):
        sys.exit(1)
    revoke = [epochctl, "revoke", "prompt"]
    wrapper = f"{epochctl} run prompt --ttl 10m --"
    seen(lambda stage: a_loss_at_a_prompt_gives_the_terminal_back(stage, revoke), wrapper)


main(*sys.argv[1:])
