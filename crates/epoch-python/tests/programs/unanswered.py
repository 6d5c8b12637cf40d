"""Requests a grant through an endpoint that withholds the answer, then runs a given next step."""

import asyncio
import os
import sys

import epochd

endpoint, scope, step = sys.argv[1:]
client = epochd.connect(endpoint, ttl="10m", deadline="4s")
try:
    with client.grant(scope):
        print("granted")
except epochd.Unavailable:
    print("unanswered")

if step == "retry":
    with client.grant(scope):
        pass
elif step == "close":
    client.close()
elif step == "aclose":
    asyncio.run(client.aclose())
if step != "exit":
    os._exit(0)
