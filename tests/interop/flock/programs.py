"""The commands of `compare.py`. The first argument names one."""

import os
import signal
import sys


def note(name, line):
    with open(name, "a") as file:
        file.write(f"{line}\n")


def count():
    """Notes each signal that arrives in `signals`, and exits with 7 at the first PWR."""
    read, write = os.pipe()
    os.set_blocking(write, False)
    signal.set_wakeup_fd(write)
    for name in ["PWR", *sys.argv[2:]]:
        signal.signal(signal.Signals[f"SIG{name}"], lambda *_: None)
    note("pid", os.getpid())
    while (number := os.read(read, 1)[0]) != signal.SIGPWR:
        note("signals", signal.Signals(number).name)
    sys.exit(7)


def password():
    import getpass

    note("pid", os.getpid())
    print("length", len(getpass.getpass("Secret? ")))


def screen():
    """Notes each key, and the screen's size then, in `keys`."""
    import curses

    def main(window):
        window.refresh()
        note("pid", os.getpid())
        while (key := window.getch()) != ord("q"):
            if key != curses.ERR:
                note("keys", f"{curses.keyname(key).decode()} {window.getmaxyx()}")

    curses.wrapper(main)


globals()[sys.argv[1]]()
