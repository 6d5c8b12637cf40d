"""The database's journal of barriers, reads and writes, and the promises that it must keep."""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

# The triggers are deferred, and run while their transaction has the fence's lock. So a tally's
# barriers and writes are in commit order. In statement order, a transaction that hangs until after
# a barrier and then commits would not look late.
TABLES = """
    CREATE TABLE tally (id text PRIMARY KEY, value int DEFAULT 0, step jsonb, reading int);
    CREATE TABLE journal (position serial, kind text, tally text, workflow text, run text,
        epoch bigint, value int, reading int);
    GRANT SELECT, UPDATE ON tally TO app;

    CREATE FUNCTION record(kind text, tally text, step jsonb, value int, reading int) RETURNS int
    LANGUAGE sql SECURITY DEFINER AS $$
        INSERT INTO public.journal VALUES (DEFAULT, kind, tally, step ->> 'workflow',
            step ->> 'run', (step ->> 'epoch')::bigint, value, reading) RETURNING position
    $$;
    CREATE FUNCTION read_tally(id text, step jsonb, OUT "position" int, OUT value int)
    LANGUAGE sql AS $$
        SELECT record('read', id, $2, value, NULL), value FROM tally WHERE id = $1
    $$;
    CREATE FUNCTION write_tally(id text, step jsonb, reading int, value int) RETURNS void
    LANGUAGE sql AS $$ UPDATE tally SET step = $2, reading = $3, value = $4 WHERE id = $1 $$;

    CREATE FUNCTION record_write() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        PERFORM public.record('write', NEW.id, NEW.step, NEW.value, NEW.reading);
        RETURN NULL;
    END $$;
    CREATE FUNCTION record_barrier() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        -- A write sets the column too, but to the same epoch.
        IF NEW.epoch IS DISTINCT FROM OLD.epoch THEN
            PERFORM public.record('barrier', split_part(NEW.scope, '/', 2),
                jsonb_build_object('epoch', NEW.epoch), NULL, NULL);
        END IF;
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER journal AFTER UPDATE ON tally
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION record_write();
    CREATE CONSTRAINT TRIGGER journal AFTER INSERT OR UPDATE OF epoch ON epoch_guard.fence
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION record_barrier()"""


class Bug(enum.Enum):
    """A bug to plant in the Python worker."""

    GRANT_IN_EACH_STEP = "a grant in each step instead of around both"
    NO_GUARD = "an unguarded write"
    NO_COMMIT = "an unguarded write that is rolled back"
    NO_INTENT = "a write without an intent"
    SHARED_EPOCH = "all steps share an epoch, also with those of a reset run"


class Entry(NamedTuple):
    """A row of the journal. Columns that do not apply to its kind are None.

    The test records each run's "start", and each "success" that Temporal reports. `reading` is the
    position of the read that a write or a success is based on.
    """

    position: int
    kind: str
    tally: str
    workflow: str
    run: str
    epoch: int
    value: int
    reading: int


class History:
    """The journal of one tally. Each promise yields the entries that break it."""

    def __init__(self, entries: list[Entry]) -> None:
        self._entries = entries
        self._reads = {read.position: read for read in self._of("read")}
        self._writes = self._of("write")

    def lost_update(self) -> Iterator[Entry]:
        """Each write adds 1 to the current value, or repeats the last write after a reset."""
        value, reading = 0, None
        for write in self._writes:
            if write.value != (value if write.reading == reading else value + 1):
                yield write
            value, reading = write.value, write.reading

    def broken_hold(self) -> Iterator[Entry]:
        """A write's workflow has held the scope since before its read.

        No other workflow has had an epoch between the two steps, and the read follows its barrier.
        """
        barriers = {barrier.epoch: barrier.position for barrier in self._of("barrier")}
        steps = self._of("read", "write")
        for write in self._writes:
            read = self._reads[write.reading]
            holders = {step.workflow for step in steps if read.epoch <= step.epoch <= write.epoch}
            is_fenced = barriers.get(read.epoch, read.position) < read.position
            if not (is_fenced and holders == {write.workflow}):
                yield write

    def late_write(self) -> Iterator[Entry]:
        """No run writes after a higher epoch's barrier, or after a step of the run's successor.

        The second rule also catches a successor that has failed to take a higher epoch.
        """
        starts = {start.run: start.position for start in self._of("start")}
        fence = 0
        newest_starts: dict[str, int] = {}
        for entry in self._of("barrier", "read", "write"):
            if entry.kind == "barrier":
                fence = max(fence, entry.epoch)
                continue
            newest = max(newest_starts.get(entry.workflow, 0), starts[entry.run])
            newest_starts[entry.workflow] = newest
            if entry.kind == "write" and (entry.epoch < fence or starts[entry.run] < newest):
                yield entry

    def second_effect(self) -> Iterator[Entry]:
        """A run writes at most once, however often its step is retried."""
        counts = Counter(write.run for write in self._writes)
        return (write for write in self._writes if counts[write.run] > 1)

    def success_without_write(self) -> Iterator[Entry]:
        """Before a workflow reports success, it has written what it says it has read, plus 1."""
        for success in self._of("success"):
            own = (success.workflow, success.reading, self._reads[success.reading].value + 1)
            earlier = (write for write in self._writes if write.position < success.position)
            if own not in ((write.workflow, write.reading, write.value) for write in earlier):
                yield success

    def _of(self, *kinds: str) -> list[Entry]:
        return [entry for entry in self._entries if entry.kind in kinds]


_PROMISES = (
    History.lost_update,
    History.broken_hold,
    History.late_write,
    History.second_effect,
    History.success_without_write,
)


def violations(journal: list[Entry]) -> dict[str, list[Entry]]:
    """Returns the name of each broken promise, with the entries that break it."""
    tallies = sorted({entry.tally for entry in journal})
    histories = [History([entry for entry in journal if entry.tally == id]) for id in tallies]
    found = {
        promise.__name__: [entry for history in histories for entry in promise(history)]
        for promise in _PROMISES
    }
    return {name: entries for name, entries in found.items() if entries}
