"""Waits for a scope until Ctrl-C, and keeps running afterwards."""

import signal
import sys

import epochd

# Restore the handler of SIGINT, which is ignored if the tests run as a shell's background job.
signal.signal(signal.SIGINT, signal.default_int_handler)
with epochd.connect(ttl="1h") as client:
    try:
        with client.grant(sys.argv[1], wait="1h"):
            print("granted")
    except KeyboardInterrupt:
        print("interrupted")
    input()
