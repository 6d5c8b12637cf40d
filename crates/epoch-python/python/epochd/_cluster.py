"""Wraps the native client, and creates a new one after a fork."""

from __future__ import annotations

import dataclasses
import functools
import os
import socket
from collections.abc import Awaitable, Callable
from concurrent.futures import Future

from . import _native, _settings
from ._arguments import Settings
from ._calls import calls, log
from ._courier import Courier
from ._errors import translated
from ._per_process import PerProcess
from ._reply import Reply


@dataclasses.dataclass(frozen=True)
class Redirect:
    """A running `epochd.testing` cluster."""

    endpoints: list[str]
    pin: str

    def applied(self, settings: Settings) -> Settings:
        """Returns `settings` with this cluster's endpoints, and without credentials or a pin."""
        return dataclasses.replace(
            settings,
            endpoints=self.endpoints,
            token=None,
            token_file=None,
            ca=None,
            identity=None,
            pin=None,
        )


#: If this list is not empty, all clients and verifiers use its last entry instead of their own
#: cluster.
redirects: list[Redirect] = []


class Cluster:
    """The connection to a cluster, shared by a client and its grants."""

    def __init__(self, settings: Settings, schema: str) -> None:
        self._settings = settings
        #: The schema of the PostgreSQL guard, quoted for SQL.
        self.schema = schema
        self.courier = Courier(schema)
        self._native = PerProcess(functools.partial(_connect, settings))
        self._follow_redirect()
        # Make the native client now, so that `connect` raises for bad settings.
        self._native.own()

    @property
    def endpoints(self) -> list[str]:
        return self._settings.endpoints

    @property
    def native(self) -> _native.Client:
        """The native client. A forked child gets a new one, with its own connections."""
        self._follow_redirect()
        return self._native.own()

    def is_like(self, other: Cluster) -> bool:
        """Whether `other` connects to the same cluster with the same settings, holder included."""
        return self._settings == other._settings

    def fetch_chain(self) -> Future[str]:
        """Fetches the trust bundles as JSON. Later calls of `verify` use their keys."""
        ticket, chain = calls().expect()
        self.native.fetch_chain(ticket)
        return chain

    async def follow_chain(self, result: Callable[[Future[str]], Awaitable[str]]) -> int | None:
        """Adopts the trust bundles as they were at most 5 s ago, if the cluster answers.

        Returns a mark that changes with the trusted chain, or None if there is no chain yet. Only
        the first call after a pause waits for the cluster, and for at most a second.
        """
        native = self.native
        if (followed := native.follow_chain()) is None:
            ticket, checked = calls().expect()
            native.await_chain(ticket)
            await result(checked)
            followed = native.follow_chain()
        mark, refusal = followed or (None, None)
        if refusal is not None:
            log.warning(
                "the cluster's trust bundles are refused: %s; if its root key was replaced, append "
                "the new pin to the `pin` of connect()",
                refusal,
            )
        return mark

    def replaced_by(self, task: str, number: int) -> Reply:
        """Queries for a higher attempt of `task`. The reply is its number, or "" if none exists."""
        ticket, higher = calls().expect()
        with translated():
            self.native.replaced_by(task, number, ticket)
        return higher

    def release(self, handle: str) -> Reply:
        """Closes a detached grant's session. The reply is empty if the session did not exist."""
        ticket, released = calls().expect()
        with translated():
            self.native.release(_settings.handle(handle), ticket)
        return released

    def renew(self, handle: str) -> Reply:
        """Sends one keepalive for a detached grant. The reply is empty if its session is gone."""
        ticket, renewed = calls().expect()
        with translated():
            self.native.renew(handle, ticket)
        return renewed

    def close_watches(self) -> None:
        """Ends this process's watches. A forked child leaves its parent's alone."""
        if (native := self._native.peek()) is not None:
            native.close_watches()

    def verify(self, certificate: str, now_ms: int) -> _native.Certificate:
        with translated():
            return self.native.verify(certificate, now_ms)

    def _follow_redirect(self) -> None:
        """Points this client at the running test cluster, if there is one.

        This is never undone, so that a thread that outlives the tests cannot reach a real cluster.
        """
        if redirects and self.endpoints is not redirects[-1].endpoints:
            settings = redirects[-1].applied(self._settings)
            # Store the settings last, so that a thread that sees them also sees their client.
            self._native = PerProcess(functools.partial(_connect, settings))
            self._settings = settings


def _connect(settings: Settings) -> _native.Client:
    with translated():
        return _native.Client(calls().runtime, settings, f"{socket.gethostname()}:{os.getpid()}")
