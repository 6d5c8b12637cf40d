"""Forks while holding a grant.

The child cannot use the parent's grant. It acquires its own grant, and exits normally. With
the argument "C", the fork runs none of Python's hooks.
"""

import ctypes
import os
import sys
import warnings

import epochd

# From 3.12, Python warns of every fork in a process with threads.
warnings.simplefilter("ignore", DeprecationWarning)
scope, language = sys.argv[1:]
fork = ctypes.PyDLL(None).fork if language == "C" else os.fork

with epochd.connect() as client, client.grant(scope) as g, client.watch(f"{scope}/child") as events:
    child = fork()
    if child == 0:
        try:
            g.check()
        except epochd.UsageError as error:
            print(error)
        try:
            next(events)
        except epochd.UsageError as error:
            print(error)
        try:
            client.grant(scope).__enter__()
        except epochd.ScopeHeld:
            print("held by the parent")
        with client.grant(f"{scope}/child") as own:
            print(own.holder.endswith(f":{os.getpid()}"))
        # The child's exit unwinds both `with` blocks, and runs the exit handlers.
        sys.exit(0)
    print("child ended with", os.waitpid(child, 0)[1])
    print(next(events).kind)
    input()
