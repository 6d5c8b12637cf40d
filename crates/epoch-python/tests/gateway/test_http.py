"""Tests fenced HTTP clients, and raising a barrier at a gateway."""

from __future__ import annotations

import asyncio
import contextvars
import copy
import inspect
import re
import socket
import ssl
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import httpx
import pytest
import requests
from stage import Stage, long, new_job
from support import PATIENCE, revoke, until

import epochd
from epochd._gateway.call import warn_of_failure

CLIENTS = ["httpx.Client", "httpx.AsyncClient", "httpx2.Client", "httpx2.AsyncClient"]


class Http:
    """Wraps any supported HTTP client as a blocking client that follows redirects."""

    def __init__(self, name: str) -> None:
        module, kind = name.split(".")
        self.library = pytest.importorskip(module)
        options = {} if module == "requests" else {"follow_redirects": True, "timeout": PATIENCE}
        self.client = getattr(self.library, kind)(**options)
        self._loop = asyncio.new_event_loop()

    def bound(self, gateway: epochd.Gateway, g: epochd.Grant) -> Http:
        view = copy.copy(self)
        view.client = gateway.bind(g, self.client)
        return view

    def get(self, url: str) -> Any:
        return self.wait(self.client.get(url))

    def post(self, url: str, to: str = "ada", **options: Any) -> Any:
        return self.wait(self.client.post(url, json={"to": to}, **options))

    def wait(self, result: Any) -> Any:
        return self._loop.run_until_complete(result) if inspect.isawaitable(result) else result

    def close(self) -> None:
        self.wait(self.client.aclose() if hasattr(self.client, "aclose") else self.client.close())
        self.wait(self._loop.shutdown_asyncgens())
        self._loop.close()


@pytest.fixture(params=[*CLIENTS, "requests.Session"])
def http(request: pytest.FixtureRequest) -> Iterator[Http]:
    with closing(Http(request.param)) as opened:
        yield opened


def test_only_the_gateways_origin_gets_the_certificate(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    # A recording server replaces the gateway, which would strip the headers under test.
    own, other = stage.api(), stage.api()
    with client.grant(new_job(), proof=True) as g:
        view = http.bound(epochd.Gateway(own.url), g)
        answer = view.post(f"{own.url}/redirect?/redirect?{other.url}/mail")
        assert [seen["Epoch-Certificate"] for seen in own.seen] == [g.certificate] * 2
        assert own.seen.pop()["Epoch-Proof"] != own.seen.pop()["Epoch-Proof"]
        assert "Epoch-Certificate" not in answer.history[0].request.headers
        view.post(f"{other.url}/redirect?{own.url}/redirect?/mail")
        view.post(own.url.replace("127.0.0.1", "localhost"))
        http.post(own.url)
    assert (len(own.seen), len(other.seen)) == (4, 2)
    assert not [name for seen in own.seen + other.seen for name in seen if "epoch" in name.lower()]


def test_proofs_work_with_auth_and_redirects_and_refusals_are_raised(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    api, job, key = stage.api(), new_job(), {"Idempotency-Key": "one"}
    gateway = epochd.Gateway(url := stage.gateway(api.url, "--proof", "--wait", "0s"))
    with client.grant(job) as g, pytest.raises(epochd.CertificateInvalid):
        http.bound(gateway, g).post(f"{url}/mail")
    with client.grant(job, proof=True) as g:
        view = http.bound(gateway, g)
        digest = getattr(http.library, "DigestAuth", requests.auth.HTTPDigestAuth)
        assert view.post(f"{url}/digest", auth=digest("me", "secret")).status_code == 200
        assert api.seen[-1]["Authorization"].startswith("Digest")
        assert view.post(f"{url}/redirect?/caf%C3%A9%20x").status_code == 200
        assert httpx.post(url, headers={"Epoch-Certificate": g.certificate}).status_code == 401
        view.post(f"{url}/mail", headers=key)
        with pytest.raises(epochd.IntentReused):
            view.post(f"{url}/mail", "grace", headers=key)
    with pytest.raises(epochd.GrantLost, match="released"):
        view.post(f"{url}/mail", "after the block")
    with client.grant(job, proof=True, barriers=[gateway]):
        with pytest.raises(epochd.Superseded) as late:
            view.post(f"{url}/mail", headers=key)
        assert late.value.intent_recorded
        assert view.get(url).status_code == 200
    with pytest.raises(epochd.CallInDoubt) as doubt, client.grant(job, proof=True) as g:
        view = http.bound(gateway, g)
        for path in ["fail", "mail"]:
            with pytest.raises(epochd.CallInDoubt):
                view.post(f"{url}/{path}")
        read = view.get(url)
    assert read.status_code == 200
    assert (doubt.value.detail["status"], doubt.value.detail["body"]) == (500, b"{}")
    with pytest.raises(epochd.CallInDoubt), client.grant(job, proof=True, barriers=[gateway]):
        pytest.fail("the block has begun")
    stage.ask("resolve", str(doubt.value.call), "--done", "--note", "seen")
    with client.grant(job, proof=True, barriers=[gateway]):
        assert stage.take_mails() == ["ada"]


def test_a_time_out_shows_no_certificate_and_its_retry_gets_the_replay(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    api, key = stage.api(), {"Idempotency-Key": "one"}
    gateway = epochd.Gateway(url := stage.gateway(api.url, "--proof", "--wait", "0s"))

    def answer_after_a_refusal() -> None:
        until(
            lambda: re.search("CALL_IN_FLIGHT.* [1-9]", requests.get(f"{url}/.epoch/metrics").text)
        )
        api.may_answer.set()

    with ThreadPoolExecutor() as pool, client.grant(new_job(), proof=True, barriers=[gateway]) as g:
        http = http.bound(gateway, g)
        with pytest.raises(http.library.ReadTimeout) as late:
            http.post(f"{url}/hang", headers=key, timeout=0.5)
        assert "Epoch-Certificate" not in late.value.request.headers
        until(lambda: api.seen)
        pool.submit(answer_after_a_refusal)
        assert "Idempotent-Replayed" in http.post(f"{url}/hang", headers=key).headers
    assert len(api.seen) == 1


def test_a_view_of_a_view_has_a_grant_for_each_gateway(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    first, second = stage.api(), stage.api()
    with client.grant(new_job()) as outer, client.grant(new_job()) as inner:
        view = http.bound(epochd.Gateway(first.url), outer).bound(epochd.Gateway(second.url), inner)
        for api, grant in [(first, outer), (second, inner)]:
            view.post(api.url)
            assert api.seen[0]["Epoch-Certificate"] == grant.certificate


def test_each_view_of_a_shared_client_keeps_its_own_grant(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    own, other = stage.api(), stage.api()
    gateway = epochd.Gateway(own.url)
    shared = http.client
    shared.headers["Job"] = "any"
    with client.grant(new_job()) as a, client.grant(new_job()) as b:
        for_a = gateway.bind(a, shared)
        for_b = gateway.bind(b, for_a)
        for_b.headers["Job"] = "b"
        contextvars.Context().run(lambda: http.wait(for_b.post(own.url)))
        http.wait(for_b.aclose() if hasattr(for_b, "aclose") else for_b.close())
        http.wait(for_a.post(f"{own.url}/redirect?{other.url}"))
        http.post(own.url)
        assert [(seen["Epoch-Certificate"], seen["Job"]) for seen in own.seen + other.seen] == [
            (b.certificate, "b"),
            (a.certificate, "any"),
            (None, "any"),
            (None, "any"),
        ]
    with pytest.raises(epochd.UsageError, match="is no grant"):
        gateway.bind(shared, a)


def test_a_bound_client_writes_nothing_after_its_block(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    gateway = epochd.Gateway(url := stage.gateway(stage.api().url, "--proof"))
    with client.grant(new_job(), proof=True, barriers=[gateway]) as g:
        bound = gateway.bind(g, http.client)
        http.wait(bound.post(f"{url}/mail", json={"to": "ada"}))
    with client.grant(g.scope, proof=True), pytest.raises(epochd.GrantLost, match="released"):
        http.wait(bound.post(f"{url}/mail", json={"to": "late"}))
    assert stage.take_mails() == ["ada"]


def test_two_jobs_behind_one_queue_each_send_their_mail(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    gateway = epochd.Gateway(url := stage.gateway(stage.api().url, "--intent", "{body.to}"))
    prefix: Any = "jobs/"
    with pytest.raises(epochd.UsageError, match='"Bind each client to its grant"'):
        epochd.Gateway(url, scope_prefix=prefix)
    with pytest.raises(epochd.UsageError, match='"Bind each client to its grant"'):
        gateway.fence(http.client)
    with client.grant(new_job()) as a:
        queues_consumer = contextvars.copy_context()
        with client.grant(new_job()) as b:
            for view in [http.bound(gateway, a), http.bound(gateway, b)]:
                assert queues_consumer.run(view.post, f"{url}/mail").status_code == 200
    assert stage.take_mails() == ["ada", "ada"]


def test_a_read_raises_the_fence_so_that_no_update_is_lost(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    api, job = stage.api(), new_job()
    gateway = epochd.Gateway(stage.gateway(api.url))
    url = f"{gateway.url}/counter"

    def put(value: int, **headers: str) -> requests.Response:
        return requests.put(url, str(value), headers=headers)

    with client.grant(job) as a:
        # A new gateway checks a grant's first write with the cluster, and later only its fence.
        signed_by_a = {"Epoch-Certificate": a.certificate}
        put(0, **signed_by_a).raise_for_status()
        read_by_a = http.bound(gateway, a).get(url).json()
    with client.grant(job) as b:
        view = http.bound(gateway, b)
        read_by_b = view.get(url).json()
        late = put(read_by_a + 1, **signed_by_a)
        http.wait(view.client.put(url, json=read_by_b + 10))
    assert (late.headers.get("Epoch-Reason"), api.counter) == ("EPOCH_SUPERSEDED", b"10")


def test_a_read_waits_for_the_previous_holders_write(client: epochd.Client, stage: Stage) -> None:
    api, job = stage.api(), new_job()
    gateway = epochd.Gateway(url := stage.gateway(api.url, "--wait", "0s"))
    with ThreadPoolExecutor() as pool, requests.Session() as session:
        with client.grant(job) as a:
            pool.submit(gateway.bind(a, session).post, f"{url}/hang")
            until(lambda: api.seen)
        with client.grant(job) as b:
            read = pool.submit(gateway.bind(b, session).get, f"{url}/counter")
            until(lambda: "CALL_IN_FLIGHT" in requests.get(f"{url}/.epoch/metrics").text)
            assert api.lines == ["POST /hang"]
            api.may_answer.set()
            assert read.result().status_code == 200


def test_a_known_loss_is_a_plain_grant_lost_until_the_gateway_sees_a_successor(
    client: epochd.Client, stage: Stage, http: Http
) -> None:
    gateway = epochd.Gateway(url := stage.gateway(stage.api().url))
    with pytest.raises(epochd.GrantLost) as at_the_end, client.grant(new_job()) as g:
        view = http.bound(gateway, g)
        view.post(f"{url}/mail")
        revoke(g)
        assert g.lost.wait(PATIENCE)
        with pytest.raises(epochd.GrantLost) as in_the_view:
            view.post(f"{url}/mail", "late")
    assert (type(in_the_view.value), type(at_the_end.value)) == (epochd.GrantLost,) * 2
    with client.grant(g.scope, barriers=[gateway]), pytest.raises(epochd.Superseded):
        view.post(f"{url}/mail", "late")
    assert stage.take_mails() == ["ada"]


def test_a_barrier_waits_for_a_call_in_flight(client: epochd.Client, stage: Stage) -> None:
    api, job = stage.api(), new_job()
    gateway = epochd.Gateway(stage.gateway(api.url, "--wait", "0s"))
    session = stage.enter_context(requests.Session())

    def take_over(barrier: epochd.Gateway) -> bool:
        with client.grant(job, barriers=[barrier]):
            return api.may_answer.is_set()

    def refusals() -> list[str]:
        lines = session.get(f"{gateway.url}/.epoch/metrics").text.splitlines()
        return [line for line in lines if "CALL_IN_FLIGHT" in line]

    with ThreadPoolExecutor() as pool:
        with client.grant(job) as g:
            pool.submit(gateway.bind(g, session).post, f"{gateway.url}/hang")
            until(lambda: api.seen)
        with pytest.raises(epochd.CallInFlight):
            take_over(epochd.Gateway(gateway.url, barrier_wait=0))
        before = refusals()
        patient = pool.submit(take_over, gateway)
        until(lambda: refusals() != before)
        api.may_answer.set()
        assert patient.result()


def test_a_barrier_needs_a_gateway(client: epochd.Client, stage: Stage) -> None:
    closed = stage.enter_context(socket.socket())
    closed.bind(("127.0.0.1", 0))
    nowhere = f"http://127.0.0.1:{closed.getsockname()[1]}"
    for url, error in [(nowhere, epochd.NotForwarded), (stage.api().url, epochd.UsageError)]:
        gateway = epochd.Gateway(url, barrier_wait=0.1)
        with pytest.raises(error), client.grant(new_job(), barriers=[gateway]):
            pytest.fail("the block has begun")


def test_a_barrier_goes_where_an_ingress_has_mounted_the_gateway(
    client: epochd.Client, stage: Stage
) -> None:
    api = stage.api().url
    mounted = epochd.Gateway(stage.gateway(api, "--proof") + "/pay/")
    with client.grant(new_job(), proof=True, barriers=[mounted]):
        pass
    wrong = client.grant(new_job(), barriers=[epochd.Gateway(f"{api}/pay/")])
    with pytest.raises(epochd.UsageError, match=r"/pay/\.epoch/barrier answered"), wrong:
        pytest.fail("the block has begun")


def test_a_barrier_verifies_tls(client: epochd.Client, stage: Stage) -> None:
    cert, key = str(stage.folder / "cert.pem"), str(stage.folder / "key.pem")
    command = (
        "openssl req -x509 -newkey ed25519 -nodes -subj /CN=a -addext subjectAltName=IP:127.0.0.1"
    )
    subprocess.run([*command.split(), "-out", cert, "-keyout", key], check=True)
    url = stage.gateway(stage.api().url, "--proof", "--tls-cert", cert, "--tls-key", key)
    url = url.replace("http:", "https:")
    untrusted = client.grant(new_job(), barriers=[epochd.Gateway(url)])
    with pytest.raises(epochd.UsageError, match="barrier_tls"), untrusted:
        pytest.fail("the block has begun")
    gateway = epochd.Gateway(url, barrier_tls=ssl.create_default_context(cafile=cert))
    with client.grant(new_job(), proof=True, barriers=[gateway]) as g:
        session = gateway.bind(g, stage.enter_context(requests.Session()))
        assert session.post(url, verify=cert).status_code == 200


@long
def test_an_sdk_ends_with_superseded(client: epochd.Client, stage: Stage) -> None:
    import openai

    api = stage.api()
    gateway = epochd.Gateway(stage.gateway(api.url))
    http = stage.enter_context(openai.DefaultHttpxClient())
    with pytest.raises(epochd.Superseded), client.grant(new_job(), ttl="1h") as g:
        sdk = openai.OpenAI(api_key="key", base_url=gateway.url, http_client=gateway.bind(g, http))
        sdk.files.delete("first")
        revoke(g)
        with client.grant(g.scope, barriers=[gateway]):
            pass
        sdk.files.delete("late")
    assert [seen["Authorization"] for seen in api.seen] == ["Bearer key"]


@pytest.mark.parametrize("url", ["", "localhost:7680", "ftp://a", "http://", "http://a:b", None])
def test_a_wrong_url_is_refused(url: Any) -> None:
    with pytest.raises(epochd.UsageError):
        epochd.Gateway(url)


def test_an_unknown_client_is_refused(client: epochd.Client) -> None:
    with client.grant(new_job()) as g:
        with pytest.raises(epochd.UsageError, match="requests.Session"):
            epochd.Gateway("http://127.0.0.1").bind(g, requests)
        with pytest.raises(epochd.UsageError, match="MCPToolset"):
            epochd.fence_tools([], grant=g)


def test_the_warning_of_a_replayed_error_has_the_way_out_and_no_secret(
    client: epochd.Client, stage: Stage, http: Http, caplog: pytest.LogCaptureFixture
) -> None:
    api, job = stage.api(), new_job()
    gateway = epochd.Gateway(url := stage.gateway(api.url))
    api.rejections = [409]
    for _ in range(2):
        assert not caplog.records
        with client.grant(job) as g:
            view, named = http.bound(gateway, g), {"Idempotency-Key": "one"}
            assert view.post(f"{url}/secret?secret", "secret", headers=named).status_code == 409
    (warning,) = (record.getMessage() for record in caplog.records)
    assert "epoch-gateway reopen" in warning and job in warning and "secret" not in warning


def test_that_warning_is_one_line(client: epochd.Client, caplog: pytest.LogCaptureFixture) -> None:
    with client.grant(new_job()) as g:
        warn_of_failure(g._lease, "it", "a\n\x1bb")
    assert caplog.records[0].getMessage().endswith("error; a  b")
