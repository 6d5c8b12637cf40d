"""Runs the manual's examples of `workflow_grant` as they are printed."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg
import pytest
from job_site import Site
from psycopg.conninfo import conninfo_to_dict
from stage import Stage
from support import EXAMPLES, in_event_loop
from temporalio.client import Client

import epochd


@in_event_loop
async def test_workflows_that_read_and_then_write_lose_no_update(site: Site) -> None:
    url = os.environ["DATABASE_URL"]
    with (
        epochd.connect() as client,
        client.grant("counters/c", barriers=[]) as g,
        psycopg.connect(url) as db,
        g.transaction(db),
    ):
        db.execute("INSERT INTO counter VALUES ('c', 0)")
    names = {"dbname": "PGDATABASE"}
    libpq = {names.get(k, f"PG{k.upper()}"): str(v) for k, v in conninfo_to_dict(url).items()}
    site.start(sys.executable, str(EXAMPLES / "temporal_workflow.py"), env={**os.environ, **libpq})
    temporal = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
    await asyncio.gather(
        *(
            temporal.execute_workflow("Add", args=["c", n], id=f"add-{n}", task_queue="counters")
            for n in (1, 10, 100)
        )
    )
    assert site.database.sql("SELECT value FROM counter") == [(111,)]


class Model(BaseHTTPRequestHandler):
    """A model that sends the same mail twice at once, then once more, and then answers."""

    def do_POST(self) -> None:
        chat = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["messages"]
        send = {"name": "send", "arguments": json.dumps({"to": "grace"})}
        count = {1: 2, 4: 1}.get(len(chat), 0)
        calls = [{"id": f"call-{n}", "type": "function", "function": send} for n in range(count)]
        reply = {"role": "assistant", "content": "done", "tool_calls": calls}
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({"choices": [{"index": 0, "message": reply}]}).encode())


@pytest.mark.slow
@in_event_loop
async def test_an_agents_equal_tool_calls_are_separate_actions(site: Site, tmp_path: Path) -> None:
    with Stage(tmp_path) as stage, ThreadingHTTPServer(("127.0.0.1", 0), Model) as model:
        threading.Thread(target=model.serve_forever, args=[0.01]).start()
        stage.callback(model.shutdown)
        variables = {
            "MAIL_URL": stage.tools("http")[0],
            "MODEL": "scripted",
            "OPENAI_API_KEY": "none",
            "OPENAI_BASE_URL": f"http://127.0.0.1:{model.server_port}",
        }
        agent = str(EXAMPLES / "temporal_agent.py")
        stage.callback(site.start(sys.executable, agent, env={**os.environ, **variables}).kill)
        temporal = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
        answer = await temporal.execute_workflow(
            "Agent", args=["42", "Mail the report."], id="agent", task_queue="agents"
        )
        assert (answer, stage.take_mails()) == ("done", ["grace"] * 3)
