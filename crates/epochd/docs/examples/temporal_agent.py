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
    from epochd import current_grant, fence_tools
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


class Steps:
    def __init__(self, mail: mcp.Client) -> None:
        self.mail = mail
        self.model: Any = AsyncOpenAI().chat.completions

    @activity.defn
    async def think(self, chat: list[Json]) -> Any:
        tools = [
            {"type": "function", "function": {"name": tool.name, "parameters": tool.input_schema}}
            for tool in (await self.mail.list_tools()).tools
        ]
        answer = await self.model.create(model=os.environ["MODEL"], messages=chat, tools=tools)
        return answer.choices[0].message.to_dict()

    @activity.defn
    async def call_tool(self, call: Json) -> Json:
        tools = fence_tools(self.mail, grant=current_grant())
        name, arguments = call["function"]["name"], json.loads(call["function"]["arguments"])
        result = await tools.call_tool(name, arguments)
        return {"role": "tool", "tool_call_id": call["id"], "content": result.model_dump_json()}


async def main() -> None:
    temporal = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
    async with mcp.Client(os.environ["MAIL_URL"]) as mail:
        steps = Steps(mail)
        worker = Worker(
            temporal,
            task_queue="agents",
            workflows=[Agent],
            activities=[steps.think, steps.call_tool],
            plugins=[EpochdPlugin(barriers=[mail])],
        )
        await worker.run()


if __name__ == "__main__":
    asyncio.run(main())
