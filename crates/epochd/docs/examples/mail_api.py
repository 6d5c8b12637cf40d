"""An API that knows nothing of epochs. It appends each POST's body to `outbox.txt`."""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Mail(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        with open("outbox.txt", "ab") as outbox:
            outbox.write(self.rfile.read(int(self.headers["Content-Length"])) + b"\n")
        self.do_GET()

    def do_GET(self) -> None:
        self.send_response(204)
        self.end_headers()


host, port = sys.argv[1].split(":")
ThreadingHTTPServer((host, int(port)), Mail).serve_forever()
