"""Runs real graphs and LangGraph's own conformance suite, on protected tables."""

from __future__ import annotations

import asyncio
import functools
import operator
import runpy
import sys
import threading
import uuid
from collections.abc import AsyncGenerator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Annotated, Any, TypedDict

import pytest

if sys.version_info < (3, 11):
    pytest.skip("LangGraph needs Python 3.11", allow_module_level=True)

from langchain_core.language_models import FakeListChatModel
from langchain_core.runnables import RunnableConfig
from langgraph.channels import DeltaChannel
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.func import task
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import Command, interrupt
from savers import config_of, opened, rows, tables, team, tips
from support import EXAMPLES, IS_LONG, PATIENCE, in_event_loop, revoke

import epochd
from epochd.langgraph import AsyncFencedSaver, FencedSaver

both_kinds = pytest.mark.parametrize("kind", ["sync", "async"])
QUESTION = {"messages": [("user", "question")]}


@pytest.fixture
def url() -> str:
    return tables("protected")


@pytest.fixture
def thread() -> str:
    return uuid.uuid4().hex


class Threaded:
    """Exposes the blocking saver through async methods, which are all that the suite calls."""

    def __init__(self, saver: FencedSaver) -> None:
        self.saver = saver

    async def alist(self, *args: Any, **kwargs: Any) -> AsyncGenerator[Any]:
        for saved in list(self.saver.list(*args, **kwargs)):
            yield saved

    def _in_thread(self, method: str, *args: Any, **kwargs: Any) -> Any:
        return asyncio.to_thread(getattr(self.saver, method), *args, **kwargs)

    aput = functools.partialmethod(_in_thread, "put")
    aput_writes = functools.partialmethod(_in_thread, "put_writes")
    aget_tuple = functools.partialmethod(_in_thread, "get_tuple")
    adelete_thread = functools.partialmethod(_in_thread, "delete_thread")
    adelete_for_runs = functools.partialmethod(_in_thread, "delete_for_runs")
    acopy_thread = functools.partialmethod(_in_thread, "copy_thread")
    aprune = functools.partialmethod(_in_thread, "prune")


@pytest.mark.parametrize("kind", ["async", "sync"] if IS_LONG else ["async"])
@in_event_loop
async def test_langgraphs_conformance_suite_passes_with_every_capability(
    client: epochd.Client, url: str, kind: str
) -> None:
    with ExitStack() as holds:
        # The suite makes up its thread ids, so each grant is taken when it is first needed.
        grant_for = functools.cache(lambda scope: holds.enter_context(client.grant(scope)))

        async def factory() -> AsyncGenerator[Any]:
            async with opened(kind, url, grant_for=grant_for) as saver:
                yield saver if kind == "async" else Threaded(saver)

        report = await validate(checkpointer_test(name=kind)(factory))
    print({capability: result.tests_passed for capability, result in report.results.items()})
    for capability, result in report.results.items():
        assert result.passed and result.tests_passed, (capability, result.failures)
    assert report.conformance_level() == "FULL"


class Agent:
    """A graph of three steps that each call a stub model. The test can pause the second step."""

    def __init__(self, name: str, saver: Any, *, stalls: bool = False) -> None:
        self.model = FakeListChatModel(responses=[f"{name}{call}" for call in range(1, 5)])
        self.reached, self.resume = threading.Event(), threading.Event()
        if not stalls:
            self.resume.set()
        builder = StateGraph(MessagesState)
        builder.add_sequence([("plan", self.ask), ("draft", self.stall), ("send", self.ask)])
        self.graph: Any = builder.add_edge(START, "plan").compile(checkpointer=saver)

    def ask(self, state: MessagesState) -> dict[str, Any]:
        return {"messages": [self.model.invoke(state["messages"])]}

    def stall(self, state: MessagesState) -> dict[str, Any]:
        self.reached.set()
        assert self.resume.wait(PATIENCE)
        return self.ask(state)


def contents(state: dict[str, Any]) -> list[str]:
    return [message.content for message in state["messages"]]


@both_kinds
def test_a_graph_that_is_taken_over_half_way_resumes_once(
    client: epochd.Client, url: str, thread: str, kind: str
) -> None:
    config: RunnableConfig = {"configurable": {"thread_id": thread}}
    with team(kind, url, 2) as (a, b), ThreadPoolExecutor() as threads:
        first, second = Agent("a", a.saver, stalls=True), Agent("b", b.saver)
        old = a.holds(client, thread)
        late = threads.submit(a.call, first.graph, "invoke", QUESTION, config, durability="sync")
        try:
            assert first.reached.wait(PATIENCE)
            revoke(old)
            b.holds(client, thread)
            assert contents(b.call(second.graph, "invoke", None, config))[1:] == ["a1", "b1", "b2"]
            before = rows(url, thread)
        finally:
            first.resume.set()
        with pytest.raises(epochd.Superseded):
            late.result()
        assert first.model.i == 2, "the replaced worker began its third step"
        with pytest.raises(epochd.Superseded):
            a.call(first.graph, "invoke", QUESTION, config)
        assert rows(url, thread) == before
        assert len(tips(url, thread)) == 1


@in_event_loop
async def test_a_lost_grant_cancels_an_async_graph_and_the_saver_serves_the_next(
    client: epochd.Client, url: str, thread: str
) -> None:
    config: RunnableConfig = {"configurable": {"thread_id": thread}}
    async with AsyncFencedSaver.from_conn_string(url) as saver:
        first = Agent("a", saver, stalls=True)

        def revoke_half_way(grant: epochd.Grant) -> None:
            assert first.reached.wait(PATIENCE)
            revoke(grant)

        with pytest.raises(epochd.GrantLost):
            async with client.grant(saver.scope_of(thread)) as grant:
                revoking = asyncio.create_task(asyncio.to_thread(revoke_half_way, grant))
                await first.graph.ainvoke(QUESTION, config, durability="sync")
        first.resume.set()
        await revoking
        async with client.grant(saver.scope_of(thread)):
            state = await Agent("b", saver).graph.ainvoke(None, config)
    assert contents(state)[1:] == ["a1", "b1", "b2"]
    assert len(tips(url, thread)) == 1


def extended(notes: list[str], writes: Sequence[list[str]]) -> list[str]:
    return [*notes, *(note for write in writes for note in write)]


class Notes(TypedDict):
    notes: Annotated[list[str], operator.add]
    constant: list[str]


class DeltaNotes(TypedDict):
    notes: Annotated[list[str], DeltaChannel(extended)]
    constant: list[str]


@pytest.mark.parametrize(
    ("kind", "schema"), [("sync", Notes), ("sync", DeltaNotes), ("async", DeltaNotes)]
)
def test_copying_a_thread_and_deleting_runs_keep_the_state_that_remains(
    client: epochd.Client, url: str, thread: str, kind: str, schema: Any
) -> None:
    copy, runs = f"{thread}-copy", [str(uuid.uuid4()) for _ in range(3)]
    with team(kind, url, 2) as (a, b):
        builder: Any = StateGraph(schema).add_node("idle", lambda state: {})
        graph = builder.add_edge(START, "idle").compile(checkpointer=a.saver)
        a.holds(client, thread)
        stored = []
        for run in runs:
            turn = {"notes": [run]} | ({"constant": ["kept"]} if run == runs[0] else {})
            a.call(graph, "invoke", turn, {**config_of(thread), "metadata": {"run_id": run}})
            stored.append(rows(url, thread))

        a.does("delete_for_runs", runs[2:])
        assert rows(url, thread) == stored[1]
        if schema is DeltaNotes:
            with pytest.raises(epochd.UsageError, match="DeltaChannel"):
                a.does("delete_for_runs", runs[:1])
        else:
            a.does("delete_for_runs", runs[:1])
        b.holds(client, copy)
        b.does("copy_thread", thread, copy)
        assert rows(url, copy) == rows(url, thread)
        with pytest.raises(epochd.UsageError, match="has checkpoints"):
            b.does("copy_thread", thread, copy)
        state = a.call(graph, "get_state", config_of(copy))
        assert state.values == {"notes": runs[:2], "constant": ["kept"]}


@pytest.mark.parametrize("kind", ["sync", "async", "async-called-blocking"])
@pytest.mark.parametrize("durability", ["sync", "async", "exit"] if IS_LONG else ["async"])
def test_the_grant_reaches_parallel_branches_subgraphs_tasks_and_interrupts(
    client: epochd.Client, url: str, thread: str, kind: str, durability: str
) -> None:
    # Each branch waits for the other to start, which forces both onto LangGraph's worker threads.
    both_run = threading.Barrier(2, timeout=PATIENCE)

    @task
    def noted(text: str) -> list[str]:
        return [text]

    def left(state: Notes) -> dict[str, Any]:
        both_run.wait()
        return {"notes": noted("left").result()}

    def right(state: Notes) -> dict[str, Any]:
        both_run.wait()
        return {"notes": ["right"]}

    inner = StateGraph(Notes).add_node(right).add_edge(START, "right").compile()
    builder: Any = StateGraph(Notes).add_node(left).add_node("inner", inner)
    builder.add_node("approve", lambda state: {"notes": [interrupt("go on?")]})
    builder.add_edge(START, "left").add_edge(START, "inner").add_edge(["left", "inner"], "approve")
    config = {"configurable": {"thread_id": thread}}
    with team(kind, url, 1) as (a,):
        graph = builder.compile(checkpointer=a.saver)
        a.holds(client, thread)
        a.call(graph, "invoke", {"notes": []}, config, durability=durability)
        state = a.call(graph, "invoke", Command(resume="yes"), config, durability=durability)
    assert sorted(state["notes"]) == ["left", "right", "yes"]


def test_the_manuals_worker_runs(
    url: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("DATABASE_URL", url)
    runpy.run_path(str(EXAMPLES / "langgraph_worker.py"), run_name="__main__")
    assert capsys.readouterr().out == "the thread has 2 messages\n"


def test_a_retry_resumes_the_thread_of_the_attempt_that_it_replaces(
    client: epochd.Client, url: str, thread: str
) -> None:
    def think(state: MessagesState) -> Any:
        number = epochd.current_grant().attempt
        if number == 1:
            with ThreadPoolExecutor() as other_worker:
                other_worker.submit(run, 2, None).result()
        return {"messages": [("ai", f"attempt {number}")]}

    def run(number: int, given: Any) -> None:
        with epochd.attempt(thread, number), client.grant(saver.scope_of(thread)):
            graph.invoke(given, config_of(thread), durability="sync")

    with FencedSaver.from_conn_string(url) as saver:
        graph = StateGraph(MessagesState).add_node(think).add_edge(START, "think").compile(saver)
        with pytest.raises(epochd.AttemptReplaced):
            run(1, QUESTION)
        messages = graph.get_state(config_of(thread)).values["messages"]
    assert [message.content for message in messages] == ["question", "attempt 2"]
    assert len(tips(url, thread)) == 1
