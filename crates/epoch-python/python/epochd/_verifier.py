"""`Verifier` and `admit`, for a resource that keeps its own fences."""

from __future__ import annotations

import asyncio
import dataclasses
import functools
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from . import _native, _settings
from ._arguments import Settings, VerifierSettings
from ._calls import awaitable, calls, log
from ._cluster import Redirect, redirects
from ._errors import CannotVerify, UsageError, translated
from ._per_process import PerProcess
from ._reply import Reply
from ._settings import Path, text
from ._verify import now_ms

#: The longest wait for a fetch of the trust bundles. A silent node takes 2 s of it.
_FETCH_SECONDS_MAX = 10
#: The same limit for a blocking call in an event loop, where all other requests wait too.
_STALL_SECONDS_MAX = 1


class Certificate:
    """A certificate that `Verifier.verify` has accepted for one scope. Pass it to `admit`.

    Its holder may have been replaced. Only `admit` can tell.
    """

    __slots__ = ("_native",)

    def __init__(self, verified: _native.Certificate) -> None:
        if not isinstance(verified, _native.Certificate):
            raise UsageError("only Verifier.verify(token, scope) makes a Certificate")
        self._native = verified

    @property
    def scope(self) -> str:
        return self._native.scope()

    @property
    def holder(self) -> str | None:
        """The holder's name. A revoke's certificate has none."""
        return self._native.fence()[7]

    @property
    def incarnation(self) -> str:
        return self._native.fence()[0]

    @property
    def epoch(self) -> int:
        return self._native.fence()[1]

    def __repr__(self) -> str:
        return f"<epochd.Certificate of {self.holder!r} for {self.scope!r} at epoch {self.epoch}>"


class Verifier:
    """Verifies the certificates of one cluster, for any number of threads and event loops.

    `pin` defaults to `EPOCH_PIN`, and is required. While the root key is replaced, it is a list,
    oldest first. `endpoints`, `ca`, `cert` and `key` are as in `connect`. With an `audience`, a
    certificate must name it; without one, it must name none. `signatures` is how many nodes must
    have signed. `trust_file` keeps the newest trust bundle across restarts.

    Make one verifier, at import time. The constructor only checks its arguments. From its first
    use in a process, the verifier fetches the trust bundles in the background, at least every 5 s.
    """

    def __init__(
        self,
        *,
        pin: str | Iterable[str] | None = None,
        endpoints: str | Iterable[str] | None = None,
        audience: str | None = None,
        signatures: int = 1,
        trust_file: Path | None = None,
        ca: Path | None = None,
        cert: Path | None = None,
        key: Path | None = None,
    ) -> None:
        self._settings = VerifierSettings(
            cluster=Settings(
                endpoints=_settings.endpoints(endpoints),
                holder="",
                deadline=_FETCH_SECONDS_MAX,
                token=None,
                token_file=None,
                ca=_settings.pem_file("ca", ca),
                identity=_settings.identity(cert, key),
                pin=_settings.pin(pin) or None,
            ),
            audience=None if audience is None else text("audience", audience),
            signatures=_settings.signatures(signatures),
            trust_file=None if trust_file is None else _settings.trust_file(trust_file),
        )
        with translated():
            _native.check_verifier(self._settings)
        #: The test cluster in use. As for a client, a redirect is never undone.
        self._redirect: Redirect | None = None
        self._running = PerProcess(functools.partial(_Running, self._settings))
        self._has_warned = False

    def verify(self, token: str | bytes | None, scope: str) -> Certificate:
        """Returns the certificate in `token`, or raises `Refused`.

        Build `scope` from what the request changes. If it came from the token, any valid
        certificate would pass.

        After the first use and after the process was frozen, calls wait until a fetch succeeds, or
        until the cluster has failed for 10 s. A call with an unknown key waits for a fetch too, at
        most once in 30 s. In an event loop, a wait ends after a second, so prefer `averify` there.
        """
        running = self._own()
        check = _Check(running.native, token, scope)
        with self._warning_once():
            if (certificate := check.attempt()) is not None:
                return certificate
            if not _is_in_event_loop():
                check.fetch().wait(_FETCH_SECONDS_MAX)
            elif running.overdue is None or running.overdue.done():
                # A slow fetch stalls the loop once, and not once for each request.
                fetched = check.fetch()
                if not fetched.wait(_STALL_SECONDS_MAX):
                    running.overdue = fetched
            return check.conclude()

    async def averify(self, token: str | bytes | None, scope: str) -> Certificate:
        """Does what `verify` does, without blocking the event loop."""
        check = _Check(self._own().native, token, scope)
        with self._warning_once():
            if (certificate := check.attempt()) is not None:
                return certificate
            await asyncio.wait([awaitable(check.fetch())], timeout=_FETCH_SECONDS_MAX)
            return check.conclude()

    @contextmanager
    def _warning_once(self) -> Iterator[None]:
        """Logs the start of each outage. Otherwise only the resource's callers would see it."""
        try:
            yield
        except CannotVerify as refused:
            if not self._has_warned:
                log.warning("a verifier answers 503: %s", refused)
            self._has_warned = True
            raise
        self._has_warned = False

    def _own(self) -> _Running:
        """Returns this process's native verifier. A test cluster causes a new one to be made."""
        if redirects and (redirect := redirects[-1]) is not self._redirect:
            applied = redirect.applied(self._settings.cluster)
            cluster = dataclasses.replace(applied, pin=redirect.pin)
            settings = dataclasses.replace(self._settings, cluster=cluster, trust_file=None)
            self._running = PerProcess(functools.partial(_Running, settings))
            self._redirect = redirect
        return self._running.own()


class _Running:
    """A verifier's state in one process."""

    def __init__(self, settings: VerifierSettings) -> None:
        with translated():
            self.native = _native.Verifier(calls().runtime, settings)
        #: The last fetch that outlasted its wait in an event loop.
        self.overdue: Reply | None = None


class _Check:
    """One verification, before and after its wait for the trust bundles."""

    def __init__(self, verifier: _native.Verifier, token: object, scope: object) -> None:
        if not isinstance(scope, str):
            raise UsageError(f"scope must be the resource's own, as a str, not {_type_of(scope)}")
        self._verifier = verifier
        self._token = _text_of("token", token)
        # A lone surrogate becomes a zero byte, which no valid scope has.
        self._scope = scope if _text_of("scope", scope) == scope else "\0"

    def attempt(self) -> Certificate | None:
        """Returns None if the verdict depends on a fetch that has not ended."""
        with translated():
            verified = self._verifier.verify(self._token, self._scope, now_ms())
        return None if verified is None else Certificate(verified)

    def fetch(self) -> Reply:
        ticket, fetched = calls().expect()
        self._verifier.await_fetch(self._token, now_ms(), ticket)
        return fetched

    def conclude(self) -> Certificate:
        if (certificate := self.attempt()) is not None:
            return certificate
        raise CannotVerify(
            "NOT_FORWARDED: the resource is still waiting for the cluster's trust bundles; try "
            "again later",
            {"reason": "NOT_FORWARDED"},
        )


def admit(
    certificate: Certificate, stored_fence: str | bytes | None, *, barrier: bool = False
) -> str:
    """Applies the fencing rule. Returns the fence to store with the write, or raises `Refused`.

    `stored_fence` is what this function last returned for the scope. Before the scope's first
    write, it is None or empty. A damaged text raises `FenceDamaged`. Read the fence, store the new
    one and write in one atomic step, with the fence locked.

    With `barrier`, a revoke's certificate is accepted too. Store the fence then, but write nothing.
    """
    if not isinstance(certificate, Certificate):
        raise UsageError(
            "admit takes the result of verifier.verify(token, scope) or of `await "
            f"verifier.averify(token, scope)`, not {_type_of(certificate)}"
        )
    stored = _text_of("stored_fence", stored_fence)
    with translated():
        return certificate._native.admit(stored or None, bool(barrier))


def _text_of(name: str, value: object) -> str:
    """Converts a header's or a column's value. Invalid text stays invalid for the parser."""
    if value is None:
        return ""
    if isinstance(value, str):
        return value.encode(errors="replace").decode()
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value).decode(errors="replace")
    raise UsageError(f"{name} must be a str, bytes or None, not {_type_of(value)}")


def _type_of(value: object) -> str:
    return type(value).__name__


def _is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
