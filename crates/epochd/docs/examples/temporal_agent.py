"""An agent on Temporal, whose model calls and tool calls are activities.

It needs TEMPORAL_ADDRESS, OPENAI_API_KEY, MODEL, and in MAIL_URL a gateway to `mail_tools.py`.
"""

import asyncio
import json
import os
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

with workflow.unsafe.imports_passed_through():
    import mcp
    from epochd import Gateway, current_grant, fence_tools
    from epochd.temporal import EpochdPlugin, workflow_grant
    from openai import AsyncOpenAI

Json = dict[str, Any]
STEP = timedelta(minutes=2)


@workflow.defn
class Agent:
    @workflow.run
    async def run(self, job: str, prompt: str) -> str:
        chat: list[Json] = [{"role": "user", "content": prompt}]
        async with workflow_grant(f"jobs/{job}"):
            while True:
                reply = await workflow.execute_activity("think", chat, start_to_close_timeout=STEP)
                chat.append(reply)
                if not reply.get("tool_calls"):
                    return str(reply["content"])
                chat += await asyncio.gather(
                    *(
                        workflow.execute_activity("call_tool", call, start_to_close_timeout=STEP)
                        for call in reply["tool_calls"]
                    )
                )


@activity.defn
async def think(chat: list[Json]) -> Any:
    async with mcp.Client(os.environ["MAIL_URL"]) as mail:
        offered = (await mail.list_tools()).tools
    tools = [
        {"type": "function", "function": {"name": tool.name, "parameters": tool.input_schema}}
        for tool in offered
    ]
    async with AsyncOpenAI() as openai:
        model: Any = openai.chat.completions
        answer = await model.create(model=os.environ["MODEL"], messages=chat, tools=tools)
    return answer.choices[0].message.to_dict()


@activity.defn
async def call_tool(call: Json) -> Json:
    name, arguments = call["function"]["name"], json.loads(call["function"]["arguments"])
    async with mcp.Client(os.environ["MAIL_URL"]) as mail:
        result = await fence_tools(mail, grant=current_grant()).call_tool(name, arguments)
    return {"role": "tool", "tool_call_id": call["id"], "content": result.model_dump_json()}


async def main() -> None:
    worker = Worker(
        await Client.connect(os.environ["TEMPORAL_ADDRESS"]),
        task_queue="agents",
        workflows=[Agent],
        activities=[think, call_tool],
        plugins=[EpochdPlugin(barriers=[Gateway(os.environ["MAIL_URL"])])],
    )
    await worker.run()


if __name__ == "__main__":
    asyncio.run(main())
