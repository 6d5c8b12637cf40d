"""A test's own cluster, and the faults that a test can cause in it."""

from __future__ import annotations

import contextvars
import os
from collections.abc import Iterable
from contextlib import ExitStack
from time import sleep
from typing import Any, Callable

from .. import _settings
from .._arguments import GrantArguments
from .._client import connect
from .._cluster import Redirect
from .._errors import Unavailable, UsageError
from .._session import Session, all_sessions
from .._settings import Duration, seconds, texts, whole
from ._database import GuardedDatabase
from ._programs import PATIENCE_SECONDS, DevProcess, create_ledger, find, find_gateway, run_json
from ._redirect import apply_variables, redirected

_POLL_SECONDS = 0.01


class Cluster:
    """Starts a cluster on free ports, in a temporary folder. Use `with`, or call `stop`.

    With `redirect`, every client and verifier of this process uses this cluster, whatever
    endpoints, pin and credentials it was given. Child processes then inherit `env` in place of the
    developer's variables.
    """

    def __init__(self, *, nodes: int = 1, redirect: bool = True) -> None:
        self._epochctl = find("epochctl")
        self._gateway = find_gateway()
        self._dev = DevProcess(whole("nodes", nodes, 1, 9))
        self._folder: str = self._dev.ready["data_dir"]
        #: The nodes' client addresses, each as `host:port`.
        self.endpoints: list[str] = self._dev.ready["endpoints"]
        #: The cluster's pin, which a guard or a gateway needs to trust this cluster.
        self.pin: str = self._dev.ready["pin"]
        #: The variables that point a client, `epochctl` or `epoch-gateway` at this cluster.
        self.env: dict[str, str] = {
            "EPOCHCTL_ENDPOINTS": ",".join(self.endpoints),
            "EPOCH_PIN": self.pin,
        }
        self._databases: dict[tuple[str, str], GuardedDatabase] = {}
        self._unaware: list[Session] = []
        self._resets = 0
        self._redirects = redirect
        self._is_stopped = False
        self._process_id = os.getpid()
        self._cleanup = ExitStack()
        try:
            self._use_new_ledger()
        except BaseException:
            self._dev.stop()
            raise
        if redirect:
            self._cleanup.enter_context(redirected(Redirect(self.endpoints, self.pin), self.env))
        self._cleanup.callback(self._dev.stop)

    def expire(self, scope: str, *, unaware: bool = False) -> None:
        """Ends the holder's session, as if its TTL had run out. Its `lock_delay` applies.

        When this returns, a holder in this process has noticed its loss. With `unaware`, the holder
        continues as if it still held the scope, until a guard or a gateway refuses it.
        """

        def end(epoch: int) -> None:
            self._dev.ask({"expire": {"scope": scope, "epoch": epoch}})

        self._end_grant(scope, unaware, end)

    def revoke(self, scope: str, *, unaware: bool = False) -> None:
        """Revokes the scope's grant, as an operator would. `unaware` works as in `expire`."""

        def end(epoch: int) -> None:
            self.epochctl("revoke", f"--epoch={epoch}", "--", scope)

        self._end_grant(scope, unaware, end)

    def replace(self, scope: str, *, unaware: bool = False) -> None:
        """Starts the next attempt of the holder's task or step, which ends the holder's grant.

        The holder must be in this process. The new attempt acquires no scope. `unaware` works as in
        `expire`.
        """
        holders = self._holders(scope, self._epoch_of(scope))
        held = holders[0].arguments if holders else None
        if held is not None and held.step is not None:
            # The retry runs in an empty context, outside the holder's attempt.
            context, stuck = contextvars.Context(), held
            return self._end_grant(scope, unaware, lambda _: context.run(self._retry_step, stuck))
        if held is None or held.attempt is None:
            raise UsageError(
                f"no grant with a task holds {scope!r} in this process; to replace another "
                "process, take a grant with its task and a higher attempt"
            )
        retry = [f"--task={held.task}", f"--attempt={held.attempt + 1}", "--holder=retry"]

        def end(_epoch: int) -> None:
            opened = self.epochctl("session", "open", "--ttl=1m", *retry)
            self.epochctl("session", "close", opened["session_id"])

        self._end_grant(scope, unaware, end)

    def wait_until_held(self, scope: str, timeout: Duration = 30) -> None:
        """Waits for a worker in another thread or process to take the scope."""
        deadline = _now() + seconds("timeout", timeout)
        while self._epoch_of(scope) is None:
            if _now() >= deadline:
                raise TimeoutError(f"nobody has taken {scope!r}; check that the worker runs")
            sleep(_POLL_SECONDS)

    def install_guard(
        self,
        url: str,
        *,
        writers: str | Iterable[str] = (),
        schema: str = "epoch_guard",
        replace_pin: str | None = None,
    ) -> None:
        """Installs the guard in a PostgreSQL database, and makes it trust this cluster.

        The URL's role and the roles in `writers` may admit writes. If an earlier test run pinned
        the guard, it is pinned to this cluster, and forgets that run's writes. If it is pinned to
        any other cluster, this raises `UsageError`, unless `replace_pin` names that pin.
        """
        self._require_running()
        database = GuardedDatabase(url, schema, self.pin)
        install = ["guard", "install", f"--schema={schema}", f"--pin={self.pin}"]
        install += [f"--writer={role}" for role in texts("writers", writers)]
        with database.claimed(self._dev.pid, self._folder, replace_pin) as has_pin:
            install += ["--replace-pin"] if has_pin else []
            run_json(self._epochctl, install, {**self.env, "EPOCHCTL_DATABASE": database.url})
        self._databases[database.url, schema] = database

    def epochctl(self, *arguments: str) -> Any:
        """Runs `epochctl` on this cluster, and returns its output, parsed if it is JSON."""
        self._require_running()
        return run_json(self._epochctl, arguments, self.env)

    def reset(self) -> None:
        """Ends all grants, waits and lock delays, and erases all records and attempts' numbers.

        The guards of `install_guard` forget their fences, intents and refusals. Gateways that
        start from now on get a new ledger.
        """
        self._require_running()
        if self._end_sessions():
            self._databases = {key: it for key, it in self._databases.items() if it.reset()}
        self._resets += 1
        self._use_new_ledger()
        if self._redirects:
            apply_variables()

    def _use_new_ledger(self) -> None:
        self.env["EPOCH_LEDGER"] = os.path.join(self._folder, f"ledger-{self._resets}.db")
        if self._gateway:
            create_ledger(self._gateway, self.env["EPOCH_LEDGER"])

    def stop(self) -> None:
        """Stops the cluster, removes its folder, and restores the variables."""
        if self._is_stopped or self._process_id != os.getpid():
            return
        self._is_stopped = True
        with self._cleanup:
            # End the open sessions now. Otherwise they would try to reach the stopped cluster when
            # the interpreter exits.
            if self._sessions() or self._unaware:
                self._end_sessions()

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"<epochd.testing.Cluster at {','.join(self.endpoints)}>"

    def _retry_step(self, held: GrantArguments) -> None:
        assert held.handle is not None and held.step is not None
        step = held.step
        with connect(self.endpoints, pin=self.pin, barriers=[]) as client:
            retry = client.resume(
                held.handle,
                step=step.number,
                attempt=step.attempt and step.attempt + 1,
                beside_from=step.beside_from,
            )
            with retry:
                pass

    def _require_running(self) -> None:
        if self._is_stopped:
            raise UsageError("this test cluster has stopped; start another")

    def _sessions(self) -> list[Session]:
        return [it for it in all_sessions() if set(it.endpoints) & set(self.endpoints)]

    def _holders(self, scope: str, epoch: int | None) -> list[Session]:
        own = [session for session in self._sessions() if session.arguments.scope == scope]
        return [held for held in own if _is_granted(held) and held.native.rank()[1] == epoch]

    def _end_sessions(self) -> bool:
        """Ends all sessions, and returns whether the cluster was used since the last call."""
        holders = [session for session in self._sessions() if _is_granted(session)]
        was_used = self._dev.ask({"reset": {}})["was_used"]
        while self._unaware:
            self._unaware.pop().make_aware()
        _wait_for_notices(holders)
        return bool(was_used)

    def _epoch_of(self, scope: str) -> int | None:
        """Returns the scope's epoch, or None if it is free.

        If the cluster has granted the scope to this process, this first waits until the answer
        arrives.
        """

        def pending() -> int:
            return sum(it.may_hold(scope) and not it.granted.done() for it in self._sessions())

        while True:
            before = pending()
            state = self.epochctl("get", "--", _settings.scope(scope))
            if max(before, pending()) <= state.get("waiting", 0):
                return int(state["epoch"]) if state["held"] else None
            sleep(_POLL_SECONDS)

    def _end_grant(self, scope: str, unaware: bool, end: Callable[[int], None]) -> None:
        epoch = self._epoch_of(scope)
        if epoch is None:
            raise UsageError(
                f"nobody holds {scope!r}; call this while the worker is in its block, or after "
                "wait_until_held()"
            )
        holders = self._holders(scope, epoch)
        if unaware and not holders:
            raise UsageError(
                f"the holder of {scope!r} is in another process, so it cannot be kept unaware; "
                "pause it with SIGSTOP instead"
            )
        if unaware:
            holders[0].is_unaware = True
            self._unaware += holders
        end(epoch)
        _wait_for_notices(holders)


def _now() -> float:
    """Reads a clock that time-freezing test libraries do not patch."""
    return os.times().elapsed


def _is_granted(session: Session) -> bool:
    return session.granted.done() and session.granted.exception() is None


def _wait_for_notices(holders: list[Session]) -> None:
    """Waits until each holder has noticed its loss, and has scheduled its task's cancellation."""
    for session in holders:
        if not session.closed.wait(PATIENCE_SECONDS):
            raise Unavailable(
                f"the holder of {session.arguments.scope!r} got no notice of its loss"
            )
