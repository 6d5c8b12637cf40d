"""Verifies the certificate on each line of stdin, and prints the answer.

tests/tests/system/verifiers/panel.rs describes the lines.
"""

import json
import sys

import epochd

verifiers = {signatures: epochd.Verifier(signatures=signatures) for signatures in (1, 2)}
for line in sys.stdin.buffer:
    request = json.loads(line)
    try:
        certificate = verifiers[request["signatures"]].verify(request["token"], request["scope"])
    except epochd.Refused as refused:
        print(refused.http.status, refused.reason, flush=True)
    else:
        print(
            "accepted", certificate.incarnation, certificate.epoch, certificate.holder, flush=True
        )
