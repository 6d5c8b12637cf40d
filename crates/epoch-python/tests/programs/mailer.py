"""A worker that sends mail through the library in its arguments. The test acts as its model.

For each job, the worker reads the grant's arguments from stdin. At each turn it prints `turn`, and
reads a recipient, or an empty line to end the run. Then it prints how the block ended. After the
line `?`, it prints the last result that the model has read.

One client serves all jobs, and is bound to each grant.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
import uuid
from collections.abc import Awaitable, Iterator
from typing import Any, Callable
from unittest import mock

import epochd

Mailer = tuple[object, Callable[[epochd.Grant], Awaitable[object]]]

os.environ.update(OPENAI_AGENTS_DISABLE_TRACING="1", LANGSMITH_TRACING="false")
holder, library, target, *arguments = sys.argv[1:]
stack = contextlib.AsyncExitStack()


def turn(last_read: object = None) -> str:
    print("turn")
    while (line := input()) == "?":
        print(repr(last_read))
    return line


@contextlib.contextmanager
def unaware() -> Iterator[None]:
    """Hides a loss from the client, as if the worker had paused just after its last check."""
    no_loss = mock.patch("epochd._session.Session.loss", return_value=None)
    with no_loss, mock.patch("epochd._canceller.Canceller.start"):
        yield


async def with_httpx() -> Mailer:
    import httpx

    gateway = epochd.Gateway(target)
    shared = await stack.enter_async_context(httpx.AsyncClient(timeout=60))

    async def run(g: epochd.Grant) -> None:
        http = gateway.bind(g, shared)
        while to := turn():
            (await http.post(f"{target}/mail", json={"to": to})).raise_for_status()

    return gateway, run


async def with_requests() -> Mailer:
    import requests

    gateway = epochd.Gateway(target)
    shared = requests.Session()

    async def run(g: epochd.Grant) -> None:
        http = gateway.bind(g, shared)
        while to := turn():
            http.post(f"{target}/mail", json={"to": to}).raise_for_status()

    return gateway, run


async def with_mcp() -> Mailer:
    from mcp import Client, StdioServerParameters

    server = StdioServerParameters(command=target, args=arguments) if arguments else target
    mail = await stack.enter_async_context(Client(server))

    async def run(g: epochd.Grant) -> None:
        content = None
        while to := turn(content):
            content = (
                await epochd.fence_tools(mail, grant=g).call_tool("send", {"to": to})
            ).content

    return mail, run


async def with_openai() -> Mailer:
    from agents import Agent, Runner
    from agents.mcp import MCPServerStdio, MCPServerStreamableHttp
    from agents.testing import ScriptedModel, assistant_message, function_call

    class Model(ScriptedModel):
        async def get_response(self, *args: Any, **kwargs: Any) -> Any:
            to = turn(kwargs["input"][-1].get("output"))
            call = function_call("send", {"to": to}, call_id=uuid.uuid4().hex)
            step = ScriptedModel([[call if to else assistant_message("done")]])
            return await step.get_response(*args, **kwargs)

    server = (
        MCPServerStdio({"command": target, "args": arguments}, client_session_timeout_seconds=60)
        if arguments
        else MCPServerStreamableHttp({"url": target}, client_session_timeout_seconds=60)
    )
    server.use_structured_content = holder == "a"
    await stack.enter_async_context(server)

    async def run(g: epochd.Grant) -> None:
        tools = epochd.fence_tools(server, grant=g)
        agent = Agent(name="mailer", model=Model(), mcp_servers=[tools])
        await Runner.run(agent, "Mail.")

    return server, run


def fastmcp_target() -> Any:
    from fastmcp.client.transports import StdioTransport

    return StdioTransport(target, arguments) if arguments else target


async def with_pydantic() -> Mailer:
    from pydantic_ai import Agent, ModelResponse, TextPart, ToolCallPart
    from pydantic_ai.mcp import MCPToolset
    from pydantic_ai.models.function import FunctionModel

    async def model(messages: list[Any], _: object) -> ModelResponse:
        to = turn(messages[-1].parts[-1].content)
        return ModelResponse([ToolCallPart("send", {"to": to}) if to else TextPart("done")])

    # Passing the headers as a function makes each run of the agent build its own client.
    headers: Any = None if arguments else lambda _: {"X-Run": "1"}
    mail = MCPToolset(fastmcp_target(), init_timeout=60, headers=headers)
    if arguments:
        await stack.enter_async_context(mail)
    agent = Agent(FunctionModel(model))
    return mail, lambda g: agent.run("Mail.", toolsets=[epochd.fence_tools(mail, grant=g)])


async def with_langchain() -> Mailer:
    from langchain.agents import create_agent
    from langchain.mcp import MCPAdapter
    from langchain_core.language_models import GenericFakeChatModel
    from langchain_core.messages import AIMessage

    class Model(GenericFakeChatModel):
        def bind_tools(self, *_: Any, **__: Any) -> Any:
            return self

        async def ainvoke(self, input: Any, *_: Any, **__: Any) -> AIMessage:
            return message(turn(input[-1].content))

    def message(to: str) -> AIMessage:
        call = {"name": "send", "args": {"to": to}, "id": uuid.uuid4().hex}
        return AIMessage("done", tool_calls=[call] if to else [])

    mail = MCPAdapter(fastmcp_target())

    async def run(g: epochd.Grant) -> None:
        tools = await epochd.fence_tools(mail, grant=g).list_tools()
        agent = create_agent(Model(messages=iter(())), tools)
        await agent.ainvoke({"messages": [{"role": "user", "content": "Mail."}]})

    return mail, run


async def main() -> None:
    async with stack, epochd.connect(holder=holder) as client:
        barrier, run = await globals()[f"with_{library}"]()
        for line in sys.stdin:
            job = json.loads(line)
            barriers = [barrier] if job.pop("barrier") else []
            try:
                with unaware() if job.pop("unaware") else contextlib.nullcontext():
                    async with client.grant(**job, wait=60, proof=True, barriers=barriers) as g:
                        await run(g)
                print("done")
            except epochd.Error as error:
                print(type(error).__name__)
                print(error, file=sys.stderr)


asyncio.run(main())
