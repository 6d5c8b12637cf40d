"""Sends one mail through the gateway whose URL is the argument."""

import sys

import epochd
import httpx

mail = epochd.Gateway(sys.argv[1])
shared = httpx.Client(base_url=mail.url)
with epochd.connect() as client, client.grant("jobs/42", wait=30, barriers=[mail]) as g:
    http = mail.bind(g, shared)
    sent = http.post("/mail", content="Hello, Ada", headers={"Idempotency-Key": "greeting-42"})
    print(sent.status_code, "replayed" if "Idempotent-Replayed" in sent.headers else "sent")
