"""Runs 1,000 jobs through Stripe's SDK and a gateway, and checks that each charges once.

usage: stripe_jobs.py own|random STAND_IN_PORT GATEWAY_URL

With `own`, a job names its idempotency key. With `random`, the SDK generates a key for each call.
Only the SDK and the gateway retry. The jobs run one at a time, so that no job meets two failures in
a row.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import threading
from collections import Counter, defaultdict

import epochd
import requests
import stripe
from stripe_stand_in import API_KEY, FAILS_EVERY, StandIn

JOBS = 1_000
# The moments at which a job's first worker is replaced, and in how many jobs. 30 jobs cover each of
# the six faults five times.
HANDOVERS = Counter({"at a failure": 30, "before the call": 10, "after the call": 10})


def revoke(g: epochd.Grant) -> None:
    command = [os.environ["EPOCHCTL_BIN"], "revoke", g.scope, "--epoch", str(g.epoch)]
    subprocess.run(command, check=True, capture_output=True)


class Workers:
    def __init__(self, client: epochd.Client, stand_in: StandIn, url: str, keys: str) -> None:
        self.client = client
        self.stand_in = stand_in
        self.gateway = epochd.Gateway(url)
        self.has_own_keys = keys == "own"
        # For each job, the ids of the charges that the SDK returned to its workers.
        self.told: dict[str, set[str]] = defaultdict(set)

    def charge(self, g: epochd.Grant) -> None:
        key = f"charge {g.scope}" if self.has_own_keys else None
        with requests.Session() as session:
            bound = self.gateway.bind(g, session)
            stripe.default_http_client = stripe.RequestsClient(session=bound)
            charge = stripe.Charge.create(
                amount=100, currency="eur", description=g.scope, idempotency_key=key
            )
        self.told[g.scope].add(charge.id)

    def complete(self, job: str) -> None:
        with self.client.grant(job, barriers=[self.gateway]) as g:
            self.charge(g)

    def lose(self, job: str, moment: str) -> None:
        """Works on a job, and loses its grant at `moment`. Any other error fails the test."""
        grant = self.client.grant(job, barriers=[self.gateway])
        with contextlib.suppress(epochd.GrantLost), grant as g:
            if moment == "at a failure":
                self.stand_in.before_failure = lambda: revoke(g)
            if moment == "before the call":
                revoke(g)
            self.charge(g)
            if moment == "after the call":
                revoke(g)
        assert self.stand_in.before_failure is None, f"{job} met no failure"


def main(keys: str, port: str, url: str) -> None:
    stripe.api_key = API_KEY
    stripe.api_base = url
    stripe.enable_telemetry = False
    stand_in = StandIn(int(port))
    threading.Thread(target=stand_in.serve_forever, daemon=True).start()

    jobs = [f"jobs/{number}" for number in range(JOBS)]
    handovers: Counter[str] = Counter()
    with epochd.connect() as client:
        workers = Workers(client, stand_in, url, keys)
        for number, job in enumerate(jobs):
            moment = {0: "before the call", 25: "after the call"}.get(number % 50)
            if stand_in.fails_next():
                moment = "at a failure"
            if moment and handovers[moment] < HANDOVERS[moment]:
                workers.lose(job, moment)
                handovers[moment] += 1
            workers.complete(job)

    assert handovers == HANDOVERS, handovers
    for job in jobs:
        made, told = stand_in.charges[job], workers.told[job]
        assert len(made) == 1 and told == set(made), f"{job}: made {made}, told {told}"
    print(f"{JOBS} charges in {stand_in.calls} calls, {stand_in.calls // FAILS_EVERY} failed")


if __name__ == "__main__":
    main(*sys.argv[1:])
