"""Workers that take accounts from each other, and keep trying to write after they were replaced.

A write reads its account's balance without a lock, stores the balance plus one, and inserts an
entry with that number. So only the guard keeps two holders from losing an update.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import subprocess
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import psycopg
from support import PATIENCE
from week_journal import ACKNOWLEDGED, CHALLENGED, DISCONNECTED, REFUSED, Attempt, Journal, Kind

import epochd

WORKERS = 8
#: The workers compete for the accounts from 1 to this number.
BUSY_ACCOUNTS = 16
WRITES_PER_GRANT = 30
#: On average after this many writes, a worker tries a late write and one without a certificate.
WRITES_PER_PROBE = 6
#: The pause between two transactions, which leaves processor time for the maintenance.
PACE_S = 0.05
#: The pause between a write's read and its update, so that maintenance meets open transactions.
THINK_S = 0.005

_ADMIN_SHUTDOWN, _CRASH_SHUTDOWN = "57P01", "57P02"
_SUPERSEDED, _NOT_ADMITTED, _NOT_READY = "ZE001", "ZE007", "ZE008"

Connection = psycopg.Connection[Any]


@dataclass
class Tenure:
    """A worker's grant for one account, and the certificate that it keeps for plain SQL."""

    account: int
    grant: epochd.Grant
    certificate: str


class Load:
    """Runs the workers, each in a thread with its own client, until the block ends."""

    def __init__(self, url: str, is_guarded: bool) -> None:
        self.url = url
        self.is_guarded = is_guarded
        self.journal = Journal()
        #: The partition of `entry` that gets the new rows.
        self.period = 1
        #: For each account, the last epoch that was granted, and the last with a committed barrier.
        self.granted: dict[int, int] = {}
        self.fenced: dict[int, int] = {}
        self.stopped = threading.Event()
        self.threads = [
            threading.Thread(target=Writer(self, number).run, daemon=True)
            for number in range(WORKERS)
        ]

    def __enter__(self) -> Load:
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self.stopped.set()
        deadline = time.monotonic() + PATIENCE
        for thread in self.threads:
            thread.join(max(0, deadline - time.monotonic()))


class Writer:
    """One worker. Half of the workers use the package, and half use plain SQL.

    A plain-SQL worker never looks at its grant, so only the database tells it of a takeover.
    """

    def __init__(self, load: Load, number: int) -> None:
        self._load = load
        self._number = number
        self._uses_package = number % 2 == 0
        self._uses_intents = number % 4 < 2
        self._random = random.Random(number)
        self._former: list[Tenure] = []
        #: Like a pool, a worker has an old connection, and a new one for each maintenance step.
        self._connections: dict[str, Connection] = {}

    def run(self) -> None:
        with epochd.connect(holder=f"worker-{self._number}", ttl=PATIENCE) as client:
            while not self._load.stopped.is_set():
                account = self._random.randint(1, BUSY_ACCOUNTS)
                self._revoke(account)
                with (
                    contextlib.suppress(epochd.ScopeHeld, epochd.GrantLost),
                    client.grant(f"accounts/{account}") as grant,
                ):
                    self._hold(Tenure(account, grant, grant.certificate))
        self._disconnect()

    def _revoke(self, account: int) -> None:
        epoch = self._load.granted.get(account)
        if epoch is not None:
            self._load.journal.revoked.add((account, epoch))
            # The command fails if the grant has ended meanwhile.
            command = [os.environ["EPOCHCTL_BIN"], "revoke", f"accounts/{account}"]
            subprocess.run([*command, f"--epoch={epoch}"], capture_output=True, timeout=PATIENCE)

    def _hold(self, tenure: Tenure) -> None:
        load = self._load
        load.granted[tenure.account] = tenure.grant.epoch
        self._former = [*self._former[-9:], tenure]
        if not self._persist(Kind.BARRIER, tenure, self._advance):
            return
        load.fenced[tenure.account] = tenure.grant.epoch
        for _ in range(WRITES_PER_GRANT):
            if not self._persist(Kind.HELD, tenure, self._write):
                break
            if self._random.randrange(WRITES_PER_PROBE) == 0:
                self._probe()
        if load.granted.get(tenure.account) == tenure.grant.epoch:
            load.granted.pop(tenure.account, None)

    def _persist(self, kind: Kind, tenure: Tenure, send: Send) -> bool:
        """Tries again after every failure but a refusal. Returns whether an attempt passed."""
        while not self._load.stopped.wait(PACE_S):
            outcome = self._attempt(kind, tenure, send)
            if outcome in (ACKNOWLEDGED, REFUSED):
                return outcome == ACKNOWLEDGED
        return False

    def _probe(self) -> None:
        fenced = self._load.fenced
        replaced = [old for old in self._former if old.grant.epoch < fenced.get(old.account, 0)]
        if replaced:
            self._attempt(Kind.LATE, replaced[-1], self._write_in_sql)
            self._attempt(Kind.BARE, replaced[-1], self._write_bare)

    def _attempt(self, kind: Kind, tenure: Tenure, send: Send) -> str:
        id, started = str(uuid.uuid4()), time.monotonic()
        try:
            send(self._connection(), tenure, id)
            outcome = ACKNOWLEDGED
        except epochd.GrantLost:
            outcome = REFUSED
        except (psycopg.Error, epochd.Error) as error:
            outcome = self._recover(kind, tenure, error)
        journal, epoch, ended = self._load.journal, tenure.grant.epoch, time.monotonic()
        journal.attempts.append(
            Attempt(
                id, self._number, kind, tenure.account, epoch, journal.step, started, ended, outcome
            )
        )
        return outcome

    def _recover(self, kind: Kind, tenure: Tenure, error: Exception) -> str:
        """Does what the manual tells a writer to do after this error, and returns the outcome."""
        if not isinstance(error, psycopg.Error):
            return repr(error)
        if error.sqlstate == (_NOT_ADMITTED if kind is Kind.BARE else _SUPERSEDED):
            return REFUSED
        if error.sqlstate == _NOT_READY:
            challenge = json.loads(error.diag.message_detail or "{}").get("challenge")
            if challenge is not None:
                try:
                    tenure.certificate = tenure.grant.certify(challenge)
                except epochd.GrantLost:
                    return REFUSED
                return CHALLENGED
        is_disconnect = error.sqlstate in (None, _ADMIN_SHUTDOWN, _CRASH_SHUTDOWN)
        if isinstance(error, psycopg.OperationalError) and is_disconnect:
            self._disconnect()
            return DISCONNECTED
        return f"{error.sqlstate}: {error.diag.message_primary or error}"

    def _connection(self) -> Connection:
        names = ("old", self._load.journal.step)
        for name in self._connections.keys() - names:
            self._connections.pop(name).close()
        name = self._random.choice(names)
        if name not in self._connections:
            self._connections[name] = psycopg.connect(self._load.url, autocommit=True)
        return self._connections[name]

    def _disconnect(self) -> None:
        while self._connections:
            self._connections.popitem()[1].close()

    def _advance(self, db: Connection, tenure: Tenure, id: str) -> None:
        if not self._load.is_guarded:
            db.execute("SELECT 1")
        elif self._uses_package:
            tenure.grant.advance(db)
        else:
            advance = "SELECT epoch_guard.advance(%s, %s)"
            db.execute(advance, [tenure.certificate, tenure.grant.scope])

    def _write(self, db: Connection, tenure: Tenure, id: str) -> None:
        if self._uses_package:
            with self._package_transaction(db, tenure.grant, id):
                self._increment(db, tenure, id)
        else:
            self._write_in_sql(db, tenure, id)

    @contextlib.contextmanager
    def _package_transaction(self, db: Connection, grant: epochd.Grant, id: str) -> Iterator[None]:
        if self._load.is_guarded:
            with grant.transaction(db, intent=id if self._uses_intents else None):
                yield
        else:
            grant.check()
            with db.transaction():
                yield

    def _write_in_sql(self, db: Connection, tenure: Tenure, id: str) -> None:
        with db.transaction():
            if self._load.is_guarded:
                intent = id if self._uses_intents else None
                admit = "SELECT epoch_guard.admit(%s, %s, intent => %s)"
                db.execute(admit, [tenure.certificate, tenure.grant.scope, intent])
            self._increment(db, tenure, id)

    def _write_bare(self, db: Connection, tenure: Tenure, id: str) -> None:
        """Changes only one table, so that the other table's triggers cannot hide a gap."""
        if self._random.random() < 0.5:
            db.execute("UPDATE account SET balance = balance WHERE id = %s", [tenure.account])
        else:
            self._insert_entry(db, tenure, id, number=0)

    def _increment(self, db: Connection, tenure: Tenure, id: str) -> None:
        read = db.execute("SELECT balance FROM account WHERE id = %s", [tenure.account])
        ((balance,),) = read.fetchall()
        time.sleep(THINK_S)
        db.execute("UPDATE account SET balance = %s WHERE id = %s", [balance + 1, tenure.account])
        self._insert_entry(db, tenure, id, balance + 1)

    def _insert_entry(self, db: Connection, tenure: Tenure, id: str, number: int) -> None:
        db.execute(
            "INSERT INTO entry (period, id, account, number, epoch) VALUES (%s, %s, %s, %s, %s)",
            [self._load.period, id, tenure.account, number, tenure.grant.epoch],
        )


#: Sends one transaction. Its last argument is the attempt's id.
Send = Callable[[Connection, Tenure, str], None]
