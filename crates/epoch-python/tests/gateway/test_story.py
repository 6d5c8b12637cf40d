"""Tests a takeover: worker A pauses, B takes over, and A resumes.

Only one mail must be sent, and A must get `Superseded`.
"""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from stage import Stage, long, needs_mcp, new_job
from support import IS_LONG, Workers, epochctl

FRAMEWORKS = [
    pytest.param(f"{library} {transport}", marks=long if transport == "stdio" else needs_mcp)
    for library in ("openai", "pydantic", "langchain")
    for transport in ("http", "stdio")
]
CASTS = [
    pytest.param("requests api", marks=long),
    "httpx api",
    pytest.param("mcp stdio", marks=long),
    pytest.param("mcp http", marks=long),
    *FRAMEWORKS,
]


class Mailer:
    """Controls a process of `programs/mailer.py`."""

    def __init__(self, stage: Stage, holder: str, library: str, target: list[str]) -> None:
        workers = Workers()
        stage.callback(workers.kill)
        self._worker = workers.start("mailer.py", holder, library, *target)

    def begin(self, job: str, barrier: bool, expires: bool = False, **task: object) -> None:
        lease = {"ttl": 3 if expires else 600, "unaware": not expires, **task}
        assert self.say(json.dumps({"scope": job, "barrier": barrier, **lease})) == "turn"

    def pause(self) -> None:
        self._worker.process.send_signal(signal.SIGSTOP)
        os.waitpid(self._worker.process.pid, os.WUNTRACED)

    def say(self, line: str) -> str:
        """Sends the worker a line, and resumes it.

        Returns `turn` if the worker asks for another line, and otherwise how its run ended.
        """
        self._worker.send_line(line)
        self._worker.process.send_signal(signal.SIGCONT)
        return self._worker.read_line()


@dataclass
class Cast:
    stage: Stage
    a: Mailer
    b: Mailer
    has_model: bool

    def hand_over(self, barrier: bool, expires: bool) -> str:
        """Pauses A, and gives its job to B. Unless `expires`, A is revoked without noticing."""
        job = new_job()
        self.a.begin(job, barrier, expires)
        # A makes a first call now, because a new gateway checks a grant's first call with the
        # cluster. After that, only the fence can refuse A.
        assert self.a.say("first") == "turn"
        self.a.pause()
        assert self.stage.take_mails() == ["first"]
        if not expires:
            epochctl("revoke", job, "--epoch", str(epochctl("get", job)["epoch"]))
        self.b.begin(job, barrier)
        return job

    def let_b_mail(self, to: str) -> None:
        assert (self.b.say(to), self.b.say("")) == ("turn", "done")


@pytest.fixture(scope="module", params=CASTS)
def cast(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cast]:
    library, transport = request.param.split()
    with Stage(tmp_path_factory.mktemp("story")) as stage:
        if transport == "api":
            target = [stage.gateway(stage.api().url, "--proof", "--intent", "{body.to}")]
        else:
            target = stage.tools(transport, "--proof", "--intent", "{arguments.to}")
        a, b = (Mailer(stage, name, library, target) for name in "ab")
        yield Cast(stage, a, b, has_model=transport != "api")


@pytest.mark.parametrize("barrier", [False, True])
def test_the_fence_stops_a_after_b_has_mailed(cast: Cast, barrier: bool) -> None:
    job = cast.hand_over(barrier, expires=False)
    cast.let_b_mail("by-b")
    assert cast.a.say("by-a") == "Superseded"
    assert cast.stage.take_mails() == ["by-b"]
    assert cast.stage.refusals(job) == [("a", "EPOCH_SUPERSEDED")]


def test_the_barrier_stops_a_before_b_has_mailed(cast: Cast) -> None:
    job = cast.hand_over(barrier=True, expires=False)
    assert cast.a.say("by-a") == "Superseded"
    cast.let_b_mail("by-b")
    assert cast.stage.take_mails() == ["by-b"]
    assert cast.stage.refusals(job) == [("a", "EPOCH_SUPERSEDED")]


def test_without_a_barrier_a_mails_first_and_b_gets_the_replay(cast: Cast) -> None:
    """Without a barrier, worker A's late mail is sent.

    This proves that in the tests above it is the gateway that stops A, and not A's own client.
    """
    cast.hand_over(barrier=False, expires=False)
    assert cast.a.say("ada") == "turn"
    assert cast.stage.take_mails() == ["ada"]
    cast.let_b_mail("ada")
    assert cast.a.say("grace") == "Superseded"
    assert cast.stage.take_mails() == []


def test_the_model_reads_that_a_result_is_a_replay(cast: Cast) -> None:
    if not cast.has_model:
        pytest.skip("a replayed HTTP answer has a header")
    notice = "REPLAYED: this is the stored result of an earlier call. The tool was not run again."
    for worker in (cast.a, cast.b):
        worker.begin(new_job(), barrier=False)
        read = []
        for _ in range(2):
            assert worker.say("ada") == "turn"
            read.append(worker.say("?"))
        assert (worker.say(""), cast.stage.take_mails()) == ("done", ["ada"])
        assert [("sent" in text, text.count(notice)) for text in read] == [(True, 0), (True, 1)]


@pytest.mark.parametrize("barrier", [False, True] if IS_LONG else [False])
@pytest.mark.parametrize("first", "ab" if IS_LONG else "a")
def test_a_wakes_after_its_lease_has_run_out(cast: Cast, first: str, barrier: bool) -> None:
    cast.hand_over(barrier, expires=True)
    if first == "b":
        cast.let_b_mail("by-b")
    # The worker's clock and the gateway's refusal race, unless the gateway has seen no successor.
    endings = {"GrantLost", "Superseded"} if first == "b" or barrier else {"GrantLost"}
    assert cast.a.say("by-a") in endings
    if first == "a":
        cast.let_b_mail("by-b")
    assert cast.stage.take_mails() == ["by-b"]


@pytest.mark.parametrize("kind", FRAMEWORKS)
def test_a_call_in_doubt_or_without_a_name_ends_the_run(stage: Stage, kind: str) -> None:
    library, transport = kind.split()
    target = stage.tools(transport, "--proof")
    worker = Mailer(stage, "a", library, target)
    worker.begin(f"other-{new_job()}", barrier=False)
    assert (worker.say("ada"), worker.say("")) == ("turn", "done"), "other refusals end no run"
    worker.begin(job := new_job(), barrier=False, task=job, attempt=1)
    assert worker.say("unnamed") == "UsageError"
    worker.begin(new_job(), barrier=False)
    assert worker.say("crash") == "CallInDoubt"
    assert stage.take_mails() == ["crash"]
