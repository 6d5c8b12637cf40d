"""Runs a LangGraph thread whenever it gets the scope, until it is killed."""

import contextlib
import itertools
import os
import sys
from typing import TypedDict

from langgraph.graph import END, START, StateGraph

import epochd
from epochd.langgraph import FencedSaver

url, thread, ttl = sys.argv[1:]


class State(TypedDict):
    text: str


builder = StateGraph(State)
for node in ("a", "b"):
    builder.add_node(node, lambda state: {"text": os.urandom(2_000).hex()})
for first, second in itertools.pairwise((START, "a", "b", END)):
    builder.add_edge(first, second)

with epochd.connect(holder=str(os.getpid()), ttl=ttl) as client:
    while True:
        with (
            contextlib.suppress(epochd.GrantLost, epochd.Unavailable, epochd.ScopeHeld),
            client.grant(f"threads/{thread}", wait=600) as g,
            FencedSaver.from_conn_string(url) as saver,
        ):
            graph = builder.compile(checkpointer=saver)
            while True:
                run = {"thread_id": thread, "epoch": g.epoch}
                graph.invoke(State(text=""), {"configurable": run})
