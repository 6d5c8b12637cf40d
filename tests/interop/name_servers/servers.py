"""Runs two name servers, of which the first never answers, and one web server.

The web server acts as OIDC issuer, API and S3. The arguments are NAME=ADDRESS. The program runs in
the network of `silent_name_server.sh`.
"""

import json
import socket
import ssl
import struct
import sys
import threading
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

HEADER_BYTES = 12
TYPE_A = 1
# The public key of RFC 8037's example.
KEY = {"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}
DOCUMENTS = {
    "/.well-known/openid-configuration": {"issuer": "https://api", "jwks_uri": "https://keys/set"},
    "/set": {"keys": [{**KEY, "kid": "a"}]},
}


class Web(BaseHTTPRequestHandler):
    """Closes the connection after each answer, so that each request needs a new one."""

    def do_GET(self) -> None:
        body = json.dumps(DOCUMENTS.get(self.path)).encode()
        self.send_response(200 if self.path in DOCUMENTS else 403)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        self.send_response(204)
        self.end_headers()


def answer(query: bytes, addresses: dict[str, str]) -> bytes:
    """Answers a DNS query (RFC 1035, section 4.1) by the first label of its name."""
    question = query[HEADER_BYTES : query.index(0, HEADER_BYTES) + 5]
    address = addresses.get(question[1 : 1 + question[0]].decode())
    kind, _ = struct.unpack("!HH", question[-4:])
    record = b""
    if address and kind == TYPE_A:
        record = question + struct.pack("!IH", 0, 4) + socket.inet_aton(address)
    flags = 0x8180 if address else 0x8183
    return query[:2] + struct.pack("!5H", flags, 1, bool(record), 0, 0) + question + record


def main() -> None:
    addresses = dict(argument.split("=") for argument in sys.argv[1:])
    silent = socket.socket(type=socket.SOCK_DGRAM)
    silent.bind(("192.0.2.53", 53))
    answering = socket.socket(type=socket.SOCK_DGRAM)
    answering.bind(("192.0.2.100", 53))

    plain, secure = (ThreadingTCPServer(("192.0.2.100", port), Web) for port in (80, 443))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("cert.pem", "key.pem")
    secure.socket = tls.wrap_socket(secure.socket, server_side=True)
    for server in (plain, secure):
        threading.Thread(target=server.serve_forever, daemon=True).start()

    while True:
        query, client = answering.recvfrom(512)
        answering.sendto(answer(query, addresses), client)


main()
