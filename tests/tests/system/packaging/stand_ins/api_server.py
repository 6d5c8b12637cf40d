"""Calls to the API server that control-plane.sh starts, as its administrator."""

from __future__ import annotations

import json
import ssl
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

from containers import GATEWAY

Object = dict[str, Any]

PORT = 6443
CERTIFICATE = Path("certs/apiserver.crt")
KEY = Path("certs/apiserver.key")
TLS = ssl.create_default_context(cafile=CERTIFICATE)


class OutdatedError(Exception):
    """A Kubernetes object is missing or has changed. The next round of the loop tries again."""


def call(method: str, path: str, body: Object | None = None) -> Object:
    kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
    headers = {"Authorization": "Bearer admin", "Content-Type": f"application/{kind}"}
    with closing(HTTPSConnection(GATEWAY, PORT, context=TLS)) as connection:
        connection.request(method, f"/api/v1/{path}", json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        answer: Object = json.load(response)
    if response.status in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
        raise OutdatedError(path)
    if response.status >= HTTPStatus.BAD_REQUEST:
        raise RuntimeError(answer)
    return answer


def every(resource: str) -> list[Object]:
    return list(call("GET", resource)["items"])
