"""Tests that a write is replayed only under a name that a person gave it, or that of its step."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import closing, nullcontext, suppress
from typing import Any
from unittest import mock

import httpx
import pytest
import requests
from stage import Stage, needs_mcp, new_job
from support import in_event_loop, until
from test_http import Http
from test_mcp import python_client

import epochd

NAME_IT = '"Name each write through a gateway"'


@pytest.fixture(params=["httpx.Client", "httpx.AsyncClient", "requests.Session"])
def http(request: pytest.FixtureRequest) -> Iterator[Http]:
    with closing(Http(request.param)) as opened:
        yield opened


@pytest.fixture
def handle(client: epochd.Client) -> Iterator[str]:
    with client.grant(new_job(), ttl="1m") as g:
        detached = g.detach()
    yield detached
    client.release(detached)


def test_a_reservation_without_a_name_is_refused_in_the_first_attempt(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    api, job = stage.api(), new_job()
    gateway = epochd.Gateway(url := stage.gateway(api.url))
    block = client.grant(job, task=job, attempt=1)
    with pytest.raises(epochd.UsageError, match=NAME_IT), block as g, suppress(epochd.UsageError):
        http.bound(gateway, g).post(f"{url}/reserve")
    assert api.lines == []


def test_a_job_that_has_cancelled_reserves_again_and_gets_a_new_price(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    api, job, routes = stage.api(), new_job(), stage.folder / "routes.toml"
    routes.write_text("route = [{ path = '/price', repeatable = true }]")
    gateway = epochd.Gateway(url := stage.gateway(api.url, "--config", str(routes)))
    for attempt in [1, 2]:
        with client.grant(job, task=job, attempt=attempt) as g:
            shop = http.bound(gateway, g)
            shop.post(f"{url}/reserve", headers={"Idempotency-Key": f"reserve {job} {attempt}"})
            shop.post(f"{url}/price")
            if attempt == 1:
                shop.post(f"{url}/cancel", headers={"Idempotency-Key": f"cancel {job} {attempt}"})
    paths = [line.removeprefix("POST /") for line in api.lines]
    assert paths == ["reserve", "price", "cancel", "reserve", "price"]


def test_an_order_that_is_answered_with_303_is_placed_once(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    api, job = stage.api(), new_job()
    gateway = epochd.Gateway(url := stage.gateway(api.url))
    for attempt in [1, 2]:
        with client.grant(job, task=job, attempt=attempt) as g:
            named = {"Idempotency-Key": g.task_intent("order")}
            assert http.bound(gateway, g).post(f"{url}/order?/1", headers=named).status_code == 200
    assert api.lines == ["POST /order", "GET /1", "GET /1"]


def test_without_a_task_equal_writes_are_forwarded_unless_one_got_no_answer(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    api = stage.api()
    gateway = epochd.Gateway(url := stage.gateway(api.url))
    with pytest.raises(epochd.CallInDoubt, match=NAME_IT), client.grant(new_job()) as g:
        view = http.bound(gateway, g)
        for _ in range(2):
            view.post(f"{url}/mail")
        with pytest.raises(http.library.ReadTimeout):
            view.post(f"{url}/hang", timeout=0.5)
        until(lambda: "POST /hang" in api.lines)
        api.may_answer.set()
        view.post(f"{url}/hang", "another")
        http.bound(gateway, g).post(f"{url}/hang")
    assert api.lines == ["POST /mail"] * 2 + ["POST /hang"] * 2
    assert not any("Idempotency-Key" in seen for seen in api.seen)


def test_a_request_that_got_no_connection_is_not_in_doubt(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    closed = stage.enter_context(socket.socket())
    closed.bind(("127.0.0.1", 0))
    gateway = epochd.Gateway(f"http://127.0.0.1:{closed.getsockname()[1]}")
    with client.grant(new_job()) as g:
        with pytest.raises((httpx.ConnectError, requests.ConnectionError)):
            http.bound(gateway, g).post(gateway.url)
        assert not g._lease.gateway_calls.unanswered


def test_a_barrier_names_its_task(client: epochd.Client, stage: Stage) -> None:
    """The gateway needs that to let a retry pass the call that its task has left in doubt."""
    recorder, job = stage.api(), new_job()
    with client.grant(job, task=job, attempt=1) as g:
        name = g.task_intent()
    retry = client.grant(job, task=job, attempt=2, barriers=[epochd.Gateway(recorder.url)])
    with pytest.raises(epochd.UsageError, match="without a receipt"), retry:
        pytest.fail("the block has begun")
    assert recorder.seen[0]["Epoch-Task"] == name


@pytest.mark.parametrize("second", ["ada", "grace"])
def test_a_step_names_one_write(
    client: epochd.Client, stage: Stage, http: Http, handle: str, second: str
) -> None:
    gateway = epochd.Gateway(url := stage.gateway(stage.api().url))
    for step, attempt in [(1, 1), (1, 2), (2, 1)]:
        with client.resume(handle, step=step, attempt=attempt) as g:
            http.bound(gateway, g).post(f"{url}/mail")
    assert stage.take_mails() == ["ada", "ada"]
    with pytest.raises(epochd.IntentReused, match=NAME_IT), client.resume(handle, step=3) as g:
        view = http.bound(gateway, g)
        view.post(f"{url}/mail")
        view.post(f"{url}/mail", "named", headers={"Idempotency-Key": g.task_intent("more")})
        with suppress(epochd.IntentReused):
            view.post(f"{url}/mail", second)
    assert stage.take_mails() == ["ada", "named"]


def test_a_write_that_has_failed_keeps_the_name_of_its_step(
    client: epochd.Client, stage: Stage, http: Http, handle: str
) -> None:
    api = stage.api()
    api.rejections = [429, 404]
    gateway = epochd.Gateway(url := stage.gateway(api.url))
    with pytest.raises(epochd.UsageError, match=NAME_IT), client.resume(handle, step=1) as g:
        view = http.bound(gateway, g)
        for path in ["create", "create", "update"]:
            view.post(f"{url}/{path}")
    assert api.lines == ["POST /create", "POST /create"]


def test_a_steps_write_is_not_sent_under_a_name_that_is_built_from_its_epoch(
    client: epochd.Client, stage: Stage, http: Http, handle: str
) -> None:
    gateway = epochd.Gateway(url := stage.gateway(stage.api().url))
    refused = pytest.raises(epochd.UsageError, match='"Number the steps of a run"')
    with refused, client.resume(handle, step=1) as g, suppress(epochd.UsageError):
        http.bound(gateway, g).post(f"{url}/mail", headers={"Idempotency-Key": f"{g.epoch}:1"})
    assert stage.take_mails() == []


@pytest.mark.parametrize(("retried", "mails"), [(2, ["ada"]), (1, [])])
def test_a_refused_request_follows_unless_its_own_step_was_retried(
    client: epochd.Client, stage: Stage, handle: str, retried: int, mails: list[str]
) -> None:
    gateway = epochd.Gateway(url := stage.gateway(stage.api().url))
    retries = [client.resume(handle, step=retried, attempt=2, beside_from=1, barriers=[gateway])]

    class Overtaken(httpx.HTTPTransport):
        def handle_request(self, request: httpx.Request) -> httpx.Response:
            while retries:
                with retries.pop():
                    pass
            return super().handle_request(request)

    with client.resume(handle, step=2, attempt=1, beside_from=1):
        pass
    ending = nullcontext() if mails else pytest.raises(epochd.AttemptReplaced)
    http = stage.enter_context(httpx.Client(transport=Overtaken()))
    with ending, client.resume(handle, step=1, attempt=1) as g:
        gateway.bind(g, http).post(f"{url}/mail", json={"to": "ada"})
    assert stage.take_mails() == mails
    assert [reason for _, reason in stage.refusals(g.scope)] == ["EPOCH_SUPERSEDED"]


@needs_mcp
@in_event_loop
async def test_a_refused_tool_call_follows(
    client: epochd.Client, stage: Stage, handle: str
) -> None:
    from mcp import ClientSession

    (url,), send = stage.tools("http"), ClientSession.call_tool
    gateway = epochd.Gateway(url)
    retries = [client.resume(handle, step=2, attempt=2, beside_from=1, barriers=[gateway])]

    async def overtaken(*args: Any, **options: Any) -> Any:
        while retries:
            async with retries.pop():
                pass
        return await send(*args, **options)

    async with client.resume(handle, step=2, attempt=1, beside_from=1):
        pass
    async with python_client("mcp", [url]) as mail, client.resume(handle, step=1, attempt=1) as g:
        with mock.patch.object(ClientSession, "call_tool", overtaken):
            await epochd.fence_tools(mail, grant=g).call_tool("send", {"to": "ada"})
    assert stage.take_mails() == ["ada"]
    assert [reason for _, reason in stage.refusals(g.scope)] == ["EPOCH_SUPERSEDED"]


@needs_mcp
@in_event_loop
async def test_a_tool_call_needs_a_name_under_a_task_and_a_step_names_one(
    client: epochd.Client, stage: Stage, handle: str
) -> None:
    job = new_job()

    async def send(block: Any, *recipients: str, **options: Any) -> None:
        async with block as g:
            for to in recipients:
                # A framework may pass any error to the model, and go on.
                with suppress(epochd.Error):
                    await epochd.fence_tools(mail, grant=g).call_tool("send", {"to": to}, **options)

    async with python_client("mcp", stage.tools("stdio")) as mail:
        with pytest.raises(epochd.UsageError, match=NAME_IT):
            await send(client.grant(job, task=job, attempt=1), "unnamed")
        for attempt in [2, 3]:
            block = client.grant(job, task=job, attempt=attempt)
            await send(block, "named", meta={"epochd/intent": "a"})
            await send(client.resume(handle, step=1, attempt=attempt), "ada")
        for step, second in [(2, "bob"), (3, "eve")]:
            with pytest.raises(epochd.IntentReused, match=NAME_IT):
                await send(client.resume(handle, step=step), "bob", second)
    assert stage.take_mails() == ["named", "ada", "bob", "bob"]
