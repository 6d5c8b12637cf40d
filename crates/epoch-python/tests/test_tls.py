"""Tests a cluster that serves TLS and demands a client certificate or a token."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest
from support import epochctl, former_grant

import epochd

pytestmark = pytest.mark.tls


def take(client: epochd.Client, scope: str) -> None:
    with client, client.grant(scope):
        pass


def test_files_and_tokens_come_from_arguments_or_from_epochctls_variables(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    folder = Path(os.environ["EPOCHD_TEST_CLUSTER"])
    ca, cert, key = (folder / f"{name}.pem" for name in ("client-ca", "operator", "operator-key"))
    with pytest.raises(epochd.Unavailable, match="certificate"):
        take(epochd.connect(deadline=1), "a")
    take(epochd.connect(ca=ca), "a")

    early = epochd.connect(ca=ca, cert=cert, key=key)
    default = f"{socket.gethostname()}:{os.getpid()}"
    with early.grant("a") as grant:
        assert grant.holder == default

    operator = "epochd-user:operator"
    monkeypatch.setenv("EPOCHCTL_CA", str(ca))
    with monkeypatch.context() as as_operator:
        as_operator.setenv("EPOCHCTL_CERT", str(cert))
        as_operator.setenv("EPOCHCTL_KEY", str(key))
        epochctl("permission", "grant", operator, "--all", "--verbs", "operate,acquire")
        epochctl("permission", "grant", "team", "--prefix", "team/", "--verbs", "acquire")
        token_file = tmp_path / "token"
        epochctl("permission", "token", "add", "team", "--label", "a", "--out", str(token_file))
        take(epochd.connect(holder=operator), "a")
    take(epochd.connect(holder=operator, cert=cert, key=key), "a")

    with pytest.raises(epochd.Denied, match="token"):
        take(epochd.connect(), "team/a")
    take(epochd.connect(holder="team/1", token=f"\ufeff{token_file.read_text()}\r\n"), "team/a")
    take(epochd.connect(holder="team/1", token_file=token_file), "team/a")
    monkeypatch.setenv("EPOCHCTL_TOKEN_FILE", str(token_file))
    take(epochd.connect(holder="team/1"), "team/a")
    with pytest.raises(epochd.Denied):
        take(epochd.connect(holder="team/1"), "other/a")
    with pytest.raises(epochd.Denied, match="put team/ before the holder's name"):
        take(epochd.connect(holder="other"), "team/a")
    with epochd.connect() as client, client.grant("team/a") as grant:
        assert grant.holder == f"team/{default}"
    with early, early.grant("a") as grant:
        assert grant.holder == f"{operator}/{default}"


def test_a_renewed_file_is_read_by_a_running_client(tmp_path: Path) -> None:
    folder = Path(os.environ["EPOCHD_TEST_CLUSTER"])
    ca = tmp_path / "ca.pem"
    ca.write_bytes((folder / "peer-ca.pem").read_bytes())
    cert, key = folder / "operator.pem", folder / "operator-key.pem"
    operator = "epochd-user:operator"
    with epochd.connect(holder=operator, deadline=2, ca=ca, cert=cert, key=key) as client:
        with pytest.raises(epochd.Unavailable, match="certificate"), client.grant("renewed"):
            pass
        ca.write_text((folder / "client-ca.pem").read_text(), encoding="utf-16")
        with client.grant("renewed"):
            pass


def test_a_verifier_fetches_over_tls() -> None:
    folder = Path(os.environ["EPOCHD_TEST_CLUSTER"])
    ca, cert, key = (folder / f"{name}.pem" for name in ("client-ca", "operator", "operator-key"))
    with epochd.connect(ca=ca, cert=cert, key=key) as client:
        token = former_grant(client, "verified").certificate
    pin = os.environ["EPOCHD_TEST_PIN"]
    epochd.Verifier(pin=pin, ca=ca).verify(token, "verified")
    with pytest.raises(epochd.CannotVerify):
        epochd.Verifier(pin=pin, ca=folder / "peer-ca.pem").verify(token, "verified")
