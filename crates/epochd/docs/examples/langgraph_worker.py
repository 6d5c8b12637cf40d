"""Runs one turn of a LangGraph thread under its grant. A stub stands in for the model."""

import os

import epochd
from epochd.langgraph import FencedSaver
from langchain_core.language_models import FakeListChatModel
from langchain_core.messages import HumanMessage
from langgraph.graph import START, MessagesState, StateGraph

model = FakeListChatModel(responses=["All is well."])
builder = StateGraph(MessagesState)
builder.add_node("answer", lambda state: {"messages": [model.invoke(state["messages"])]})
builder.add_edge(START, "answer")

with epochd.connect() as client, FencedSaver.from_conn_string(os.environ["DATABASE_URL"]) as saver:
    graph = builder.compile(checkpointer=saver)
    with client.grant(saver.scope_of("7"), wait=30):
        state = graph.invoke(
            MessagesState(messages=[HumanMessage("How are the reports?")]),
            {"configurable": {"thread_id": "7"}},
            durability="sync",
        )
print(f"the thread has {len(state['messages'])} messages")
