"""The native client, made again in each process that uses it."""

from __future__ import annotations

import dataclasses
import os
import socket
from concurrent.futures import Future

from . import _native
from ._calls import Calls, calls
from ._errors import translated
from ._settings import Settings


class Cluster:
    """What a client and its grants share."""

    def __init__(self, settings: Settings, schema: str) -> None:
        self._settings = settings
        #: The schema of the PostgreSQL guard, quoted for SQL.
        self.schema = schema
        self._made = self._make()

    @property
    def holder(self) -> str:
        return self._settings.holder or f"{socket.gethostname()}:{os.getpid()}"

    @property
    def native(self) -> _native.Client:
        """After a fork, the child gets connections of its own."""
        if self._made[0] is not calls():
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

    def verify(self, certificate: str, now_ms: int) -> _native.Certificate:
        with translated():
            return self.native.verify(certificate, now_ms)

    def _make(self) -> tuple[Calls, _native.Client]:
        settings = dataclasses.replace(self._settings, holder=self.holder)
        with translated():
            return calls(), _native.Client(calls().runtime, settings)
