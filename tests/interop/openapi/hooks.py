"""Hooks that adapt the requests that schemathesis generates to an epochd node."""

import itertools
import os

import schemathesis

# These routes make the node connect to an address in the request, and a generated address could be
# anybody's.
DIALLING = ("/v1/members/add", "/v1/identity")
calls = itertools.count()


def without_addresses(value):
    if isinstance(value, dict):
        return {name: without_addresses(inner) for name, inner in value.items()}
    return value.replace(":", "") if isinstance(value, str) else value


@schemathesis.hook
def before_call(context, case, kwargs):
    if case.path.startswith(DIALLING):
        case.body = without_addresses(case.body)
    if not isinstance(case.body, dict):
        return
    # Give most calls a real session id. A generated id is never valid, so the call would not get
    # past the parser.
    if "session_id" in case.body and next(calls) % 4:
        case.body["session_id"] = os.environ["SESSION_ID"]
    if isinstance(case.body.get("wait"), str) and case.body["wait"][:1].isdigit():
        case.body["wait"] = "1ms"
