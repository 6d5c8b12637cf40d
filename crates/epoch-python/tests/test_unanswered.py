"""Tests that the client releases a grant if the cluster's answer with it comes too late."""

from __future__ import annotations

import asyncio
import os
from contextlib import closing, suppress

import pytest
from support import Workers, epochctl, holder_of, in_event_loop

#: How long the outage continues after the worker's error. The worker's next step begins within this
#: time.
OUTAGE_REST_SECONDS = 0.3


class Relay:
    """A proxy for a node. Once a request has named the scope, it holds back all answers."""

    def __init__(self, scope: str) -> None:
        self._scope = scope.encode()
        self._has_seen_scope = False
        self.healed = asyncio.Event()

    async def serve(self, requests: asyncio.StreamReader, worker: asyncio.StreamWriter) -> None:
        first = os.environ["EPOCHCTL_ENDPOINTS"].split(",")[0]
        host, port = first.removeprefix("http://").split(":")
        answers, node = await asyncio.open_connection(host, port)
        await asyncio.gather(self._pass_requests(requests, node), self._delay(answers, worker))

    async def _pass_requests(self, source: asyncio.StreamReader, to: asyncio.StreamWriter) -> None:
        with closing(to), suppress(ConnectionError):
            while data := await source.read(65536):
                self._has_seen_scope |= self._scope in data
                to.write(data)

    async def _delay(self, source: asyncio.StreamReader, to: asyncio.StreamWriter) -> None:
        with closing(to), suppress(ConnectionError):
            while data := await source.read(65536):
                if self._has_seen_scope:
                    await self.healed.wait()
                to.write(data)


@pytest.mark.parametrize("step", ["retry", "close", "aclose", "exit"])
@in_event_loop
async def test_the_next_step_waits_until_it_is_given_back(
    workers: Workers, scope: str, step: str
) -> None:
    relay = Relay(scope)
    with closing(await asyncio.start_server(relay.serve, "127.0.0.1", 0)) as server:
        endpoint = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        worker = workers.start("unanswered.py", endpoint, scope, step)
        assert await asyncio.to_thread(worker.read_line) == "unanswered"
        await asyncio.sleep(OUTAGE_REST_SECONDS)
        relay.healed.set()
        assert await asyncio.to_thread(worker.wait) == (0, "")
    assert holder_of(scope) is None
    assert len(epochctl("history", scope)["grants"]) == (2 if step == "retry" else 1)
