"""Uses a verifier as a preloading server does, and exits while another still waits for a fetch.

usage: forks_verifier.py TOKEN SCOPE SILENT_ENDPOINT
"""

import ctypes
import logging
import os
import sys
import threading
from contextlib import suppress

import epochd
from epochd._calls import has_started

token, scope, silent = sys.argv[1:]
verifier = epochd.Verifier()
assert not has_started(), "the constructor has started a thread"

# The first child is forked before the verifier's first use, and the second one after it. As in
# uWSGI, the fork runs none of Python's hooks.
for _ in range(2):
    if (child := ctypes.PyDLL(None).fork()) == 0:
        verifier.verify(token, scope)
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
    verifier.verify(token, scope)


def wait_in_vain() -> None:
    with suppress(epochd.CannotVerify):
        epochd.Verifier(endpoints=silent).verify(token, scope)


logging.getLogger("epochd").setLevel(logging.ERROR)
threading.Thread(target=wait_in_vain, daemon=True).start()
verifier.verify(token, scope)
