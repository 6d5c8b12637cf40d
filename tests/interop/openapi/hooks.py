"""What schemathesis must know of a node."""

import itertools
import os

import schemathesis

# A node dials the addresses that these calls give it, and generated ones could be anybody's.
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
    # Nobody guesses a session id, and without one no call gets past the parser.
    if "session_id" in case.body and next(calls) % 4:
        case.body["session_id"] = os.environ["SESSION_ID"]
    if isinstance(case.body.get("wait"), str) and case.body["wait"][:1].isdigit():
        case.body["wait"] = "1ms"
