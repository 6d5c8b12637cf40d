"""Starts commands under a wrapper, on pipes or at a pseudo-terminal."""

import fcntl
import os
import re
import select
import signal
import struct
import subprocess
import sys
import termios
import time
from contextlib import ExitStack, suppress
from pathlib import Path

#: Only a failing case waits this long.
BOUND_SECONDS = 60
HERE = Path(__file__).parent


def until(condition, what):
    deadline = time.monotonic() + BOUND_SECONDS
    while not (value := condition()):
        assert time.monotonic() < deadline, f"never happened: {what}"
        time.sleep(0.01)
    return value


def state_of(pid):
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1][0]
    return None


def family(pid):
    """Returns a process and its descendants, parents first, as a control group lists them."""
    found = [pid]
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):
            for child in children.read_text().split():
                found += family(int(child))
    return found


class Stage(ExitStack):
    """A folder in which shell commands find the wrapper in `$W`, and `programs.py` in `$P`."""

    def __init__(self, folder, wrapper):
        super().__init__()
        self.folder = folder
        program = f"{sys.executable} -S {HERE / 'programs.py'}"
        self._environment = {**os.environ, "W": wrapper, "P": program, "TMPDIR": str(folder)}
        self._environment.update(TERM="xterm", PS1="ready> ", HISTFILE="", LC_ALL="C")

    def _spawn(self, words, **options):
        process = subprocess.Popen(
            ["env", "--default-signal", *words], cwd=self.folder, env=self._environment, **options
        )
        self.callback(_kill, process)
        return process

    def start(self, script):
        """Starts a bash script on pipes, in a session of its own."""
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        return self._spawn(["bash", "-c", script], start_new_session=True, text=True, **pipes)

    def run(self, script, text=""):
        return ending(self.start(script), text)

    def terminal(self, script=None):
        """Starts a bash script at a terminal, or else an interactive bash."""
        near, far = os.openpty()
        words = ["-c", script] if script else ["--norc", "--noediting", "-i"]
        terminal = Terminal(near)
        self.callback(terminal.hang_up)
        terminal.resize(24, 80)
        words = ["setsid", "--ctty", "bash", *words]
        terminal.process = self._spawn(words, stdin=far, stdout=far, stderr=far)
        os.close(far)
        if not script:
            terminal.expect("ready> ")
        return terminal

    def lines(self, name, count=1):
        """Waits until a file has at least `count` lines, and returns all."""

        def read():
            with suppress(FileNotFoundError):
                lines = (self.folder / name).read_text().split("\n")[:-1]
                return len(lines) >= count and lines
            return None

        return until(read, f"{count} lines in {name}")

    def command(self):
        """Waits until the command has written its process id to `pid`, and returns that."""
        return int(self.lines("pid")[0])

    def until_stopped(self):
        command = self.command()
        until(lambda: state_of(command) == "T", "the command is stopped")


def ending(process, text=""):
    output, errors = process.communicate(text, BOUND_SECONDS)
    return process.returncode, output, errors


def _kill(process):
    if process.poll() is None:
        for member in family(process.pid):
            with suppress(ProcessLookupError):
                os.kill(member, signal.SIGKILL)
    process.wait()


class Terminal:
    def __init__(self, near):
        self._near = near
        self._unread = ""
        self.process = None

    def type(self, keys):
        os.write(self._near, keys.encode())

    def expect(self, pattern):
        """Waits for a pattern, and returns all that the terminal has shown up to its end."""
        while not (match := re.search(pattern, self._unread)):
            is_ready = select.select([self._near], [], [], BOUND_SECONDS)[0]
            assert is_ready, f"no {pattern!r} in {self._unread!r}"
            self._unread += os.read(self._near, 65536).decode()
        shown, self._unread = self._unread[: match.end()], self._unread[match.end() :]
        return shown

    def enter(self, keys, pattern="ready> "):
        self.type(keys)
        return self.expect(pattern)

    def resize(self, rows, columns):
        fcntl.ioctl(self._near, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def echoes(self):
        return bool(termios.tcgetattr(self._near)[3] & termios.ECHO)

    def hang_up(self):
        if self._near is not None:
            os.close(self._near)
        self._near = None
