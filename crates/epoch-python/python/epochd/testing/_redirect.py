"""Points this process and its child processes at a test cluster."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from .._cluster import Redirect, redirects

#: The variables that name a cluster, its credentials, a grant, a guard's database or a ledger.
_OF_A_CLUSTER = re.compile(
    r"EPOCHCTL_(?!BIN$).*"
    r"|EPOCH(_(PIN|LEDGER|SCOPE|SESSION|CERT_FILE|LEASE_FILE|PROGRESS_FILE))?"
    r"|EPOCH_(TASK|ATTEMPT|TASK_INTENT|RUN_ID|STEP)"
)

#: A stack of sets of environment variables. The developer's own set is at the bottom, followed by
#: one set for each test cluster that redirects clients. The top set is in force.
_layers: list[Mapping[str, str]] = []


@contextmanager
def redirected(cluster: Redirect, variables: Mapping[str, str]) -> Iterator[None]:
    """Redirects clients to `cluster` during the block. Nested blocks may end in any order."""
    if not redirects:
        _layers[:] = [_current()]
    redirects.append(cluster)
    _layers.append(variables)
    apply_variables()
    try:
        yield
    finally:
        redirects.remove(cluster)
        _layers.remove(variables)
        apply_variables()


def apply_variables() -> None:
    for name in _current().keys() - _layers[-1].keys():
        del os.environ[name]
    os.environ.update(_layers[-1])


def _current() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if _OF_A_CLUSTER.fullmatch(name)}
