"""A stand-in for Stripe's `POST /v1/charges`. It honours idempotency keys, and fails often."""

from __future__ import annotations

import json
import threading
from collections import defaultdict
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs

API_KEY = "sk_test_dummy"
FAILS_EVERY = 10
DROPPED = 0
# The faults, which are used in turn. Each has a status, and whether the charge is made before the
# call fails.
FAULTS = [(status, charges) for status in (503, 409, DROPPED) for charges in (False, True)]

Answer = tuple[int, object]


def error(status: int, kind: str) -> Answer:
    return status, {"error": {"type": kind, "message": f"the stand-in's {kind}"}}


class StandIn(ThreadingHTTPServer):
    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.calls = 0
        # The ids of the charges, by their description.
        self.charges: dict[str, list[str]] = defaultdict(list)
        # Runs once, before the next failure is sent.
        self.before_failure: Callable[[], None] | None = None
        self._by_key: dict[str, tuple[str, Answer]] = {}
        self._lock = threading.Lock()

    def fails_next(self) -> bool:
        return (self.calls + 1) % FAILS_EVERY == 0

    def answer(self, key: str | None, form: str) -> Answer:
        with self._lock:
            fails = self.fails_next()
            self.calls += 1
            if not fails:
                return self._charge(key, form)
            status, charges = FAULTS[self.calls // FAILS_EVERY % len(FAULTS)]
            if charges:
                self._charge(key, form)
            if self.before_failure:
                self.before_failure()
                self.before_failure = None
            return error(status, "api_error")

    def _charge(self, key: str | None, form: str) -> Answer:
        if key in self._by_key:
            first_form, answer = self._by_key[key]
            return answer if form == first_form else error(400, "idempotency_error")
        charge = f"ch_{self.calls}"
        self.charges[parse_qs(form)["description"][0]].append(charge)
        answer = 200, {"id": charge, "object": "charge"}
        if key:
            self._by_key[key] = form, answer
        return answer


class _Handler(BaseHTTPRequestHandler):
    server: StandIn
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        form = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if self.headers["Authorization"] == f"Bearer {API_KEY}":
            status, answer = self.server.answer(self.headers["Idempotency-Key"], form)
        else:
            status, answer = error(401, "invalid_request_error")
        if status == DROPPED:
            self.close_connection = True
            return
        body = json.dumps(answer).encode()
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
