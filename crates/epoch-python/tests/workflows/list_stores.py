"""The four resources of `test_lists.py`, and what each has stored for a list."""

from __future__ import annotations

import sqlite3
import threading
from collections import defaultdict
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import psycopg
from job_site import Site
from list_orders import FOLDER, GATEWAY, POSTGRES, SQLITE
from stage import Stage

import epochd

#: `action` has no key, so that a doubled action shows as a second row.
_TABLES = """CREATE TABLE list (id text PRIMARY KEY, body text);
    CREATE TABLE action (id text, word text); CREATE INDEX by_id ON action (id)"""
_PROTECT = """GRANT SELECT, INSERT, UPDATE ON list, action TO app;
    SELECT epoch_guard.protect('list', 'jobs/{id}'), epoch_guard.protect('action', 'jobs/{id}')"""
_WORDS = "SELECT body FROM list WHERE id = ? UNION ALL SELECT word FROM action WHERE id = ?"


class _Api(ThreadingHTTPServer):
    """An API that cannot fence. PUT replaces a list, and POST takes an action."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.lists: dict[str, str] = defaultdict(str)
        self.actions: dict[str, list[str]] = defaultdict(list)


class _Handler(BaseHTTPRequestHandler):
    server: _Api
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        id, body = self.path[1:], self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.command == "PUT":
            self.server.lists[id] = body.decode()
        elif self.command == "POST":
            self.server.actions[id].append(body.decode())
        answer = self.server.lists[id].encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    do_PUT = do_POST = do_GET

    def log_message(self, *_: Any) -> None:
        pass


class Stores:
    def __init__(self, site: Site) -> None:
        self._folder = site.folder
        site.database.sql(f"{_TABLES}; {_PROTECT}")
        self._url = site.database.url("app")
        self._postgres = site.enter_context(psycopg.connect(self._url, autocommit=True))
        (site.folder / "objects").mkdir()
        self._api = site.enter_context(_Api())
        threading.Thread(target=self._api.serve_forever, args=[0.01]).start()
        site.callback(self._api.shutdown)
        stage = site.enter_context(Stage(site.folder))
        self._gateway = stage.gateway(f"http://127.0.0.1:{self._api.server_port}")

    def address(self, resource: str) -> str:
        if resource == SQLITE:
            return str(self._file())
        folder = (self._folder / "objects").as_uri()
        return {POSTGRES: self._url, FOLDER: folder, GATEWAY: self._gateway}[resource]

    def words(self, resource: str, id: str) -> list[str]:
        """Returns the words of a list's updates and actions, each as often as it took effect."""
        if resource == GATEWAY:
            return [*self._api.lists[id].split(), *self._api.actions[id]]
        if resource == FOLDER:
            return self._words_in_folder(id)
        if resource == POSTGRES:
            rows = self._postgres.execute(_WORDS.replace("?", "%s").encode(), [id, id]).fetchall()
        else:
            with closing(sqlite3.connect(self._file())) as db:
                rows = db.execute(_WORDS, [id, id]).fetchall()
        return [word for (text,) in rows for word in text.split()]

    def _words_in_folder(self, id: str) -> list[str]:
        reader = epochd.ObjectStore(self.address(FOLDER)).reader(f"jobs/{id}")
        found = reader.get("list", default="")
        words = found.data.decode().split()
        words += [key.removeprefix("actions/") for key in reader.list("actions/").objects]
        # A doubled action overwrites its own object, and shows only in the revision. The last word
        # stands for it.
        return words + words[-1:] * (found.revision - len(words))

    def _file(self) -> Path:
        """Returns the calling thread's SQLite file, because a paused writer locks a whole file."""
        file = self._folder / f"{threading.get_ident()}.db"
        if not file.exists():
            with closing(sqlite3.connect(file)) as db:
                db.executescript(f"PRAGMA journal_mode = WAL; {_TABLES}")
                epochd.sqlite.install(db)
                for table in ("list", "action"):
                    epochd.sqlite.protect(db, table)
        return file
