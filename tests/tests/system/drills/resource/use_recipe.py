"""Checks what the drill does not, on a running recipe: `use_recipe.py URL`."""

import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import epochd
import httpx

client = epochd.connect()
http = httpx.Client(timeout=60, trust_env=False)
run = uuid.uuid4().hex


def url(id: str) -> str:
    return f"{sys.argv[1]}/reports/{quote(id)}"


def take(id: str) -> str:
    """Returns the certificate of a new grant, which has ended."""
    with client.grant(f"reports/{id}") as g:
        return g.certificate


def write(id: str, token: str, body: str) -> httpx.Response:
    return http.put(url(id), content=body, headers={"Epoch-Certificate": token})


def similar_scopes_keep_their_own_fences_and_values() -> None:
    ends = ["resume", "Resume", "résumé", "re\u0301sume\u0301", "resume ", "$set.x", "🙂", "🙃"]
    ids = [run + end for end in ends]
    ids += [run.ljust(512 - len("reports/") - 1, "x") + last for last in "ab"]
    tokens = {id: take(id) for id in ids}
    # If two scopes shared a fence, the later grant's write would shut out the earlier grant.
    for id in reversed(ids):
        write(id, tokens[id], id).raise_for_status()
    assert [http.get(url(id)).text for id in ids] == ids


def a_body_is_stored_whatever_its_type() -> None:
    id = run + "typed"
    token = take(id)
    for kind in ["application/json", "application/x-www-form-urlencoded", "text/plain"]:
        headers, body = {"Epoch-Certificate": token, "Content-Type": kind}, f'{{"a":  "{kind}"}}'
        http.put(url(id), content=body, headers=headers).raise_for_status()
        assert http.get(url(id)).text == body


def bad_requests_are_refused_and_write_nothing() -> None:
    id = run + "bad"
    for answer in [http.put(url(id), content="x"), write(id, take(id + "other"), "x")]:
        assert answer.status_code == 401, answer.text
        assert answer.headers["Epoch-Reason"] == answer.json()["reason"] == "CERTIFICATE_INVALID"
        assert answer.headers["Content-Type"].startswith("application/problem+json")
    assert write(id.ljust(600, "x"), take(id), "x").status_code == 400
    assert http.get(url(id)).status_code == 404


def a_workers_library_raises_the_barrier_and_writes() -> None:
    id = run + "worker"
    late = take(id)
    report = epochd.Gateway(url(id))
    with client.grant(f"reports/{id}", barriers=[report]) as g:
        assert write(id, late, "late").headers["Epoch-Reason"] == "EPOCH_SUPERSEDED"
        assert http.get(url(id)).status_code == 404
        for body in ["draft", ""]:
            report.bind(g, http).put(url(id), content=body).raise_for_status()
            assert http.get(url(id)).raise_for_status().text == body


def a_read_with_a_certificate_raises_the_fence() -> None:
    id = run + "reader"
    old, new = take(id), take(id)
    write(id, old, "draft").raise_for_status()
    assert http.get(url(id), headers={"Epoch-Certificate": new}).text == "draft"
    for late in [write(id, old, "late"), http.get(url(id), headers={"Epoch-Certificate": old})]:
        assert late.headers["Epoch-Reason"] == "EPOCH_SUPERSEDED"


def racing_writers_get_no_error_but_a_refusal() -> None:
    with ThreadPoolExecutor(12) as pool:
        for id in (f"{run}race{number}" for number in range(20)):
            tokens = [take(id) for _ in range(4)]
            writes = [(n, pool.submit(write, id, tokens[n], str(n))) for n in [0, 1, 2, 3] * 3]
            for n, answer in writes:
                assert answer.result().status_code in ([204] if n == 3 else [204, 412])
            assert http.get(url(id)).text == "3"


similar_scopes_keep_their_own_fences_and_values()
a_body_is_stored_whatever_its_type()
bad_requests_are_refused_and_write_nothing()
a_workers_library_raises_the_barrier_and_writes()
a_read_with_a_certificate_raises_the_fence()
racing_writers_get_no_error_but_a_refusal()
