"""Waits for a scope until Ctrl-C, and then for an event. It keeps running afterwards."""

import signal
import sys

import epochd

# Restore the handler of SIGINT, which is ignored if the tests run as a shell's background job.
signal.signal(signal.SIGINT, signal.default_int_handler)
with epochd.connect(ttl="1h") as client:
    try:
        with client.grant(sys.argv[1], wait="forever"):
            print("granted")
    except KeyboardInterrupt:
        print("interrupted")
    with client.watch(sys.argv[1]) as events:
        try:
            print("watching")
            next(events)
        except KeyboardInterrupt:
            print("interrupted")
        print(next(events).kind)
    input()
