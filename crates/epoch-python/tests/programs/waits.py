"""Waits for a scope until Ctrl-C, and lives on after it."""

import signal
import sys

import epochd

# A shell's background job inherits an ignored SIGINT.
signal.signal(signal.SIGINT, signal.default_int_handler)
with epochd.connect(ttl="1h") as client:
    try:
        with client.grant(sys.argv[1], wait="1h"):
            print("granted")
    except KeyboardInterrupt:
        print("interrupted")
    input()
