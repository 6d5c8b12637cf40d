"""Checks a node's answers against its own OpenAPI document. EPOCHD_BIN names the program."""

import base64
import copy
import hashlib
import json
import os
import socket
import subprocess
import sys
from pathlib import Path

import jsonschema
import openapi_spec_validator
import pytest
import requests

HERE = Path(__file__).parent
TOKEN = "the-operator-of-this-test"
STREAMS = ["EpochService_Watch", "SessionService_Losses", "SessionService_LossesOfMany"]


def token_hash(token):
    return base64.urlsafe_b64encode(hashlib.sha256(token.encode()).digest()).decode().rstrip("=")


class Node:
    """Makes calls as the document describes them, and checks each answer."""

    def __init__(self, address):
        self.url = f"http://{address}"
        self.http = requests.Session()
        self.http.trust_env = False
        self.document = self.http.get(f"{self.url}/openapi.json").json()
        self.operations = {
            operation["operationId"]: (method, path, operation)
            for path, methods in self.document["paths"].items()
            for method, operation in methods.items()
        }
        self.succeeded = set()
        # Forbid unknown fields. A client must ignore them, but a node must send none that its own
        # document lacks.
        self.schemas = copy.deepcopy(self.document["components"]["schemas"])
        for schema in self.schemas.values():
            schema["additionalProperties"] = False

    def checked(self, value, schema):
        whole = {**schema, "components": {"schemas": self.schemas}}
        errors = jsonschema.Draft202012Validator(whole).iter_errors(value)
        assert not [f"{error.json_path}: {error.message}" for error in errors], value
        return value

    def send(self, name, fields):
        method, path, operation = self.operations[name]
        body = dict(fields)
        names = [parameter["name"] for parameter in operation.get("parameters", [])]
        query = {name: body.pop(name) for name in names if name in body}
        url = self.url + path.format(id=query.pop("id", None))
        body = body if "requestBody" in operation else None
        return self.http.request(method, url, params=query, json=body, stream=True, timeout=30)

    def refused(self, name, /, **fields):
        response = self.send(name, fields)
        assert 400 <= response.status_code < 500, (name, fields, response.text)
        return self.checked(response.json(), self.schemas["Problem"])

    def required(self, operation):
        in_query = [it for it in operation.get("parameters", []) if it["in"] == "query"]
        yield from (it["name"] for it in in_query if it["required"])
        if body := operation.get("requestBody"):
            name = body["content"]["application/json"]["schema"]["$ref"].split("/")[-1]
            yield from self.schemas[name]["required"]

    def __call__(self, name, optional=None, /, **fields):
        """Calls an operation. `fields` are its required fields.

        First checks that the call is refused if any one of them is omitted.
        """
        operation = self.operations[name][2]
        assert set(self.required(operation)) == set(fields) - {"id"}, name
        whole = fields | (optional or {})
        for missing in set(fields) - {"id"}:
            self.refused(name, **{key: whole[key] for key in whole if key != missing})
        response = self.send(name, whole)
        assert response.status_code == 200, (name, response.text)
        self.succeeded.add(name)
        media_type = response.headers["content-type"].split(";")[0]
        schema = operation["responses"]["200"]["content"][media_type]["schema"]
        if name in STREAMS:
            return (self.checked(json.loads(line), schema) for line in response.iter_lines())
        return self.checked(response.json() if "json" in media_type else response.text, schema)


@pytest.fixture
def node():
    dev = "dev --ephemeral --nodes=1 --port=0 --output=json --stop-with-stdin --log=error"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([os.environ["EPOCHD_BIN"], *dev.split()], **pipes) as process:
        node = Node(json.loads(process.stdout.readline())["endpoints"][0])
        node("PermissionService_AddToken", principal="ops", label="t", hash=token_hash(TOKEN))
        node.http.headers["Authorization"] = f"Bearer {TOKEN}"
        verbs = ["acquire", "read", "revoke", "operate"]
        node("PermissionService_Grant", principal="ops", prefix="", verbs=verbs)
        yield node
        assert process.poll() is None


def work(node):
    a, b = (node("SessionService_Open", holder="ops", ttl="10m") for _ in range(2))
    in_a, of_b = {"session_id": a["session_id"]}, {"id": b["session_id"]}
    events, losses = node("EpochService_Watch"), node("SessionService_Losses", **of_b)
    of_many = node("SessionService_LossesOfMany", session_ids=[b["session_id"]])
    node("SessionService_KeepAliveMany", keepalives=[in_a, {"session_id": "malformed"}])
    grant = node("EpochService_Acquire", {"scope": "7", "metadata": "m"}, request_id=1, **in_a)
    held = {"scope": "7", "epoch": grant["epoch"], **in_a}
    node("EpochService_Certify", **held)
    node("RecordService_Put", {"ttl": "1h"}, value="-_8", **held)
    node("RecordListService_List", {"prefix": "7"})
    node("RecordService_Get", scope="7")
    node("RecordService_Delete", **held)
    node("EpochService_Get", scope="7")
    resumed = node("StepService_Resume", {"given_up": [1]}, request_id=1, step=2, **held)
    held["epoch"] = resumed["grant"]["epoch"]
    node("EpochService_Transfer", to=b["session"], **held)
    node("SessionService_KeepAlive", **of_b)
    node("SessionService_Get", **of_b)
    # A name that looks like a number stays text.
    refusal = node.refused("EpochService_AcquireMany", scopes=["7"], request_id=2, **in_a)
    assert refusal["scope"] == "7"
    assert node.refused("EpochService_Revoke", **{"7": 0})["field"] == "7"
    grant = node("EpochService_AcquireMany", scopes=["x", "y"], request_id=3, **in_a)["grants"][0]
    node("EpochService_Release", scope="x", epoch=grant["epoch"], **in_a)
    node("EpochService_Acquire", {"any_of": {"names": ["x", "y"]}}, request_id=9, **in_a)
    assert node("EpochService_CancelWait", request_id=9, **in_a)["scope"] == "x"
    node("EpochService_Revoke", scope="7")
    node("SessionService_Close", **of_b)
    node("TaskService_Get", task="job")
    node("TaskService_Clear", task="job")
    assert any("lost" in line for line in list(losses))
    assert any("lost" in line for line in list(of_many))
    assert any(event["kind"] == "revoked" for line in events for event in line["events"])


def operate(node):
    node("PermissionService_SetLimits", {"limits": {"grants": 9}}, principal="app")
    node("PermissionService_RemoveToken", principal="app", label="t")
    node("PermissionService_Revoke", principal="app", prefix="")
    node("ClusterService_RaiseFormat", format=node("ClusterService_Status")["format"])
    # Give the rule its own keys, so that the node contacts no issuer.
    keys = {"keys": json.dumps(node("TrustService_Jwks"))}
    rule = {"issuer": "no-address", "audience": "epochd", "subject": "job", "principal": "app"}
    node("IdentityService_PutRule", keys, name="r", **rule)
    node("IdentityService_ListRules")
    node("QuorumService_Prove", challenge="random")
    node("IdentityService_RemoveRule", name="r")
    with socket.socket() as unanswered:
        unanswered.bind(("127.0.0.1", 0))
        peer = "{}:{}".format(*unanswered.getsockname())
        added = node(
            "ClusterService_AddMember", client="c.invalid:1", peer=peer, admin="a.invalid:1"
        )
        node(
            "MemberService_Update",
            node=added["node"],
            client="d.invalid",
            peer=peer,
            admin="b.invalid",
        )
        node("ClusterService_Members")
        node("ClusterService_RemoveMember", node=added["node"])


def test_the_document_describes_each_successful_call(node):
    openapi_spec_validator.validate(node.document)
    work(node)
    operate(node)
    # These operations are left out, because they need the root key's signature or more nodes.
    left_out = ("PutBundle", "PutStatement", "PromoteMember", "Retire", "TransferLeader")
    for name in sorted(set(node.operations) - node.succeeded):
        if not name.endswith(left_out):
            node(name)


def test_schemathesis_finds_nothing(node, tmp_path):
    session = node("SessionService_Open", holder="ops", ttl="1h")["session_id"]
    effort = ["-n300"] if os.environ.get("EPOCHD_LONG") else ["-n8", "--phases=fuzzing"]
    command = [
        Path(sys.executable).with_name("schemathesis"),
        f"--config-file={HERE / 'schemathesis.toml'}",
        *["run", f"{node.url}/openapi.json", "--seed=1", "--suppress-health-check=all", *effort],
        f"--header=Authorization: Bearer {TOKEN}",
        # Skip the streams, because schemathesis reads each answer to its end. The test above checks
        # them.
        *(f"--exclude-operation-id={name}" for name in STREAMS),
    ]
    variables = {
        "SCHEMATHESIS_HOOKS": "hooks",
        "PYTHONPATH": str(HERE),
        "PYTHONPYCACHEPREFIX": sys.pycache_prefix or "",
        "SESSION_ID": session,
    }
    subprocess.run(command, env=variables, cwd=tmp_path, check=True)
    # Check that the token still works. If schemathesis had revoked it, the rest of its run would
    # have tested only refusals.
    node("PermissionService_List")
