"""Measures one UPDATE of a million rows under an override, with a scope for each row.

The test asserts the backend's memory. The times are only printed.
"""

from __future__ import annotations

import os
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path

from job_site import Site
from week_database import Deployment

import epochd

ROWS = int(os.environ.get("EPOCH_BACKFILL_ROWS", 1_000_000))
MEMORY_MB_MAX = 100
SLOWDOWN_MAX = 5
#: A backfill that takes this long has hung.
BACKFILL_S_MAX = 600
SAMPLE_PERIOD_S = 0.02

#: Gives every row's scope a holder's fence. A million real grants would take hours.
_FENCES = """
    INSERT INTO epoch_guard.fence (scope, admitted_in, verified_under, verified_until, verified,
        incarnation, epoch, raised_at, origin, holder)
    SELECT 'items/' || id, admitted_in, verified_under, verified_until, verified,
        incarnation, epoch, raised_at, origin, holder
    FROM item, epoch_guard.fence WHERE scope = 'items/0'"""


def private_memory_mb(pid: int) -> float:
    """Leaves out the shared buffers and the mapped files. Linux records no peak of this figure."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("RssAnon:")[2].split()[0]) * 1024 / 1e6


def fill(deployment: Deployment, has_fences: bool) -> None:
    with deployment.connect(limit_s=BACKFILL_S_MAX) as db:
        db.execute("CREATE TABLE item (id int PRIMARY KEY, body text, region int)")
        db.execute("INSERT INTO item SELECT n, md5(n::text) FROM generate_series(1, %s) n", [ROWS])
        if deployment.is_guarded:
            db.execute(deployment.protect("item", "items/{id}").encode())
            # The guard is in use, so it does not take the backfill for the load of a restore.
            with epochd.connect() as client, client.grant("items/0", barriers=[db]):
                pass
        if has_fences:
            assert db.execute(_FENCES).rowcount == ROWS
    deployment.execute("VACUUM ANALYZE", user="test")
    deployment.execute("CHECKPOINT", user="test")


def backfill(is_guarded: bool, has_fences: bool = False) -> tuple[float, float]:
    """Returns the seconds that the transaction took, and its backend's peak private megabytes."""
    with closing(Deployment(is_guarded)) as deployment, ThreadPoolExecutor() as threads:
        fill(deployment, has_fences)
        override = deployment.guard_call("override('backfill', pause_writers => true)")
        with deployment.connect(limit_s=BACKFILL_S_MAX) as db:
            pid, peak_mb, started = db.info.backend_pid, 0.0, time.monotonic()
            sql = f"{override}; UPDATE item SET region = id % 7"
            running = threads.submit(db.execute, sql.encode())
            while not wait([running], SAMPLE_PERIOD_S).done:
                peak_mb = max(peak_mb, private_memory_mb(pid))
                if peak_mb > 10 * MEMORY_MB_MAX:
                    # Stop before the machine runs out of memory.
                    db.cancel()
            seconds = time.monotonic() - started
            assert running.exception() is None, f"after {seconds:.0f} s, at {peak_mb:.0f} MB"
            assert db.execute("SELECT count(region) FROM item").fetchone() == (ROWS,)
        return seconds, peak_mb


def test_a_backfill_takes_little_memory(tmp_path: Path) -> None:
    with Site(tmp_path) as site:
        site.start_cluster(1)
        plain_s, plain_mb = backfill(is_guarded=False)
        guarded = {
            "scopes without fences": backfill(is_guarded=True),
            "scopes with fences": backfill(is_guarded=True, has_fences=True),
        }
    print(f"\nA backfill of {ROWS:,} rows. The bound is {SLOWDOWN_MAX} x unprotected.\n")
    print("| table | peak private MB | seconds | x unprotected | verdict on the time |")
    print("| --- | --- | --- | --- | --- |")
    print(f"| unprotected | {plain_mb:.0f} | {plain_s:.2f} | 1.0 | |")
    for case, (seconds, peak_mb) in guarded.items():
        verdict = "within" if seconds <= SLOWDOWN_MAX * plain_s else "OVER"
        print(f"| {case} | {peak_mb:.0f} | {seconds:.2f} | {seconds / plain_s:.1f} | {verdict} |")
    assert max(peak_mb for _, peak_mb in guarded.values()) <= MEMORY_MB_MAX
