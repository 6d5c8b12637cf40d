"""The native client, made again in each process that uses it."""

from __future__ import annotations

import dataclasses
import os
import socket
import weakref
from concurrent.futures import Future

from . import _native
from ._calls import Calls, calls
from ._errors import translated
from ._reply import Reply
from ._settings import Settings

#: The endpoints of the running clusters of `epochd.testing`. Every client uses the last.
redirects: list[list[str]] = []


class Cluster:
    """What a client and its grants share."""

    def __init__(self, settings: Settings, schema: str) -> None:
        self._settings = settings
        #: The schema of the PostgreSQL guard, quoted for SQL.
        self.schema = schema
        #: The routes whose PostgreSQL guard has `admit_at_once`.
        self.routes_at_once: weakref.WeakSet[object] = weakref.WeakSet()
        self._follow_redirect()
        self._made = self._make()

    @property
    def endpoints(self) -> list[str]:
        return self._settings.endpoints

    @property
    def native(self) -> _native.Client:
        """After a fork, the child gets connections of its own."""
        self._follow_redirect()
        if self._made[0] is not calls() or self._made[2] is not self.endpoints:
            self._made = self._make()
        return self._made[1]

    def is_like(self, other: Cluster) -> bool:
        """Whether both connect to the same cluster as the same holder."""
        return self._settings == other._settings

    def fetch_chain(self) -> Future[str]:
        """The trust bundles as JSON. The native client verifies with their keys from then on."""
        ticket, chain = calls().expect()
        self.native.fetch_chain(ticket)
        return chain

    def replaced_by(self, task: str, number: int) -> Reply:
        """The number of a higher attempt of the task, or empty text."""
        ticket, higher = calls().expect()
        with translated():
            self.native.replaced_by(task, number, ticket)
        return higher

    def verify(self, certificate: str, now_ms: int) -> _native.Certificate:
        with translated():
            return self.native.verify(certificate, now_ms)

    def _follow_redirect(self) -> None:
        """It is never undone: a thread that outlives the tests must not reach a real cluster."""
        if redirects and self.endpoints is not redirects[-1]:
            self._settings = dataclasses.replace(
                self._settings,
                endpoints=redirects[-1],
                token=None,
                token_file=None,
                ca=None,
                identity=None,
                pin=None,
            )

    def _make(self) -> tuple[Calls, _native.Client, list[str]]:
        settings, holder = self._settings, f"{socket.gethostname()}:{os.getpid()}"
        with translated():
            return calls(), _native.Client(calls().runtime, settings, holder), settings.endpoints
