"""Writes while the cluster's time is three days ahead. Arguments: a statement, and the pin."""

import os
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

import epochd


def put_object(client: epochd.Client) -> None:
    with tempfile.TemporaryDirectory() as folder, client.grant("object") as g:
        assert g.objects(epochd.ObjectStore(Path(folder))).put("key", "text").revision == 1


def write_row(client: epochd.Client) -> None:
    with closing(sqlite3.connect(":memory:")) as db, client.grant("row", barriers=[]) as g:
        epochd.sqlite.install(db)
        with g.transaction(db) as admission:
            assert admission.revision == 1


statement, pin = sys.argv[1:]
cases = [
    (write, epochd.connect(pin=own)) for write in (put_object, write_row) for own in (None, pin)
]
for write, client in cases:
    with pytest.raises(epochd.CertificateInvalid):
        write(client)
subprocess.run([os.environ["EPOCHCTL_BIN"], "statement", "put", statement], check=True)
for write, client in cases:
    write(client)
