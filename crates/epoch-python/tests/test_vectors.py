"""Runs the vectors of `tests/golden` through `Verifier.verify` and `admit`."""

from __future__ import annotations

import json
import socket
from base64 import urlsafe_b64encode
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from support import TESTS

import epochd
from epochd import _native, _verifier
from epochd._errors import translated


def golden(name: str) -> Any:
    return json.loads((TESTS.parents[2] / f"tests/golden/{name}.json").read_bytes())


TRUST = golden("trust")
VERIFIER = golden("verifier")
FIRST_BUNDLE = TRUST["bundles"]["valid_in_this_order"][0]
ROOT_KEY = Ed25519PrivateKey.from_private_bytes(bytes([100] * 32))


class Offline:
    """Makes verifiers that reach no cluster, and sets their clock.

    Each waits 10 s for its cluster. So start all that a test needs before you use the first.
    """

    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint
        self.now_ms = TRUST["now_ms"]

    def start(self, pin: str = TRUST["pin"], **demands: Any) -> epochd.Verifier:
        verifier = epochd.Verifier(pin=pin, endpoints=self._endpoint, **demands)
        verifier._own()
        return verifier


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


@pytest.fixture
def offline(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> Offline:
    made = Offline(endpoint)
    monkeypatch.setattr(_verifier, "now_ms", lambda: made.now_ms)
    return made


@pytest.fixture(scope="module")
def scenario_verifiers(endpoint: str) -> dict[str, epochd.Verifier]:
    start = Offline(endpoint).start
    return {
        it["name"]: start(it["pins"], audience=it["audience"], signatures=it["signatures"])
        for it in VERIFIER["scenarios"]
        if "error" not in it
    }


def without_bundle(verifier: epochd.Verifier) -> epochd.Verifier:
    """Waits until the verifier has given its cluster up."""
    with pytest.raises(epochd.CannotVerify, match="no valid trust bundle"):
        verifier.verify("token", "scope")
    return verifier


def trusting(verifier: epochd.Verifier, bundle: str = FIRST_BUNDLE["text"]) -> epochd.Verifier:
    assert without_bundle(verifier)._own().native.adopt([bundle])
    return verifier


def bundle_for(incarnation: str) -> str:
    """Signs a first bundle that stands for `jwks.json`, which has only the key of node 1."""

    def encoded(data: bytes) -> str:
        return urlsafe_b64encode(data).decode().rstrip("=")

    terms = FIRST_BUNDLE["payload"]
    payload = json.dumps({**terms, "incarnation": incarnation, "keys": terms["keys"][:1]})
    signed = f"{FIRST_BUNDLE['text'].split('.')[0]}.{encoded(payload.encode())}"
    return f"{signed}.{encoded(ROOT_KEY.sign(signed.encode()))}"


def answer_to(step: Any, verifier: epochd.Verifier, now_ms: int) -> dict[str, Any]:
    """Returns a step's answer in the vectors' form, without the names of Rust's errors."""
    try:
        if "chain" in step:
            return {"adopted": verifier._own().native.adopt(step["chain"])}
        if "statement" in step:
            return {"adopted": verifier._own().native.adopt_statement(step["statement"], now_ms)}
        it = verifier.verify(step["token"], step.get("scope", VERIFIER["scope"]))
    except _native.Failed:
        return {}
    except epochd.Refused as refused:
        return {"reason": refused.reason}
    names = ("scope", "holder", "incarnation", "epoch")
    return {"accepted": {name: getattr(it, name) for name in names}}


@pytest.mark.parametrize("scenario", VERIFIER["scenarios"], ids=lambda scenario: scenario["name"])
def test_a_scenario_ends_as_it_does_in_rust(
    offline: Offline, scenario_verifiers: dict[str, epochd.Verifier], scenario: Any
) -> None:
    if "error" in scenario:
        with pytest.raises(epochd.UsageError):
            offline.start(scenario["pins"])
        return
    verifier = without_bundle(scenario_verifiers[scenario["name"]])
    for step in scenario["steps"]:
        offline.now_ms = step.get("now_ms", VERIFIER["now_ms"])
        expected = {name: step[name] for name in ("adopted", "accepted", "reason") if name in step}
        assert answer_to(step, verifier, offline.now_ms) == expected, step["name"]


def test_certificates_are_accepted_or_refused_in_rusts_words(offline: Offline) -> None:
    vectors = golden("certificates")
    plain = offline.start()
    named = offline.start(audience=vectors["audience"])
    refusing = offline.start()
    trusting(plain)
    trusting(named)
    for vector in vectors["valid"]:
        claims, fence = vector["claims"], vector["claims"]["fence"]
        verifier = named if "aud" in claims else plain
        it = verifier.verify(vector["token"], fence["scope"])
        assert (it.holder, it.epoch) == (claims.get("sub"), fence["epoch"])
    trusting(refusing, bundle_for(fence["incarnation"]))
    for vector in vectors["invalid"]:
        with pytest.raises(epochd.CertificateInvalid) as refused:
            refusing.verify(vector["token"], fence["scope"])
        assert vector["error"] in refused.value.http.problem["detail"]


def test_bundles_statements_and_quorum_certificates_are_judged_as_in_rust(offline: Offline) -> None:
    verifier = trusting(offline.start(signatures=2))
    native = verifier._own().native
    for vector in TRUST["quorum_certificates"]["valid"]:
        scope = vector["payload"]["fence"]["scope"]
        assert verifier.verify(vector["text"], scope).epoch == vector["payload"]["fence"]["epoch"]
    cases: list[tuple[Any, Callable[[str], object]]] = [
        (TRUST["quorum_certificates"]["invalid"], lambda text: verifier.verify(text, scope)),
        (TRUST["bundles"]["invalid_after_the_first"], lambda text: native.adopt([text])),
        (TRUST["statements"]["invalid"], lambda text: native.adopt_statement(text, offline.now_ms)),
    ]
    for vectors, take in cases:
        for vector in vectors:
            with pytest.raises(epochd.Error) as refused, translated():
                take(vector["text"])
            assert vector["error"] in str(refused.value)
    assert native.adopt([vector["text"] for vector in TRUST["bundles"]["valid_in_this_order"]])
    statements = {vector["name"]: vector["text"] for vector in TRUST["statements"]["valid"]}
    assert native.adopt_statement(statements["max_future"], offline.now_ms)


def test_admit_gives_rusts_verdicts_and_texts(offline: Offline) -> None:
    vectors = golden("fences")
    certificates, texts = {}, {}
    started = [(vector, offline.start()) for vector in vectors["certificates"]]
    for vector, verifier in started:
        trusting(verifier, bundle_for(vector["claims"]["fence"]["incarnation"]))
        certificates[vector["name"]] = verifier.verify(vector["token"], vectors["scope"])
        texts[vector["name"]] = vector["text"]
    for row in vectors["verdicts"]:
        presented, stored = certificates[row["presented"]], texts.get(row["stored"])
        for kind in ("write", "barrier"):
            try:
                fence = epochd.admit(presented, stored, barrier=kind == "barrier")
            except epochd.Refused as refused:
                assert refused.reason == row[kind], row
            else:
                assert (row[kind], fence) == ("admitted", texts[row["presented"]]), row
    for vector in vectors["damaged"]:
        for stored in (vector["text"], vector["text"].encode()):
            with pytest.raises(epochd.FenceDamaged):
                epochd.admit(certificates["held"], stored)
    assert not issubclass(epochd.FenceDamaged, epochd.Refused)
