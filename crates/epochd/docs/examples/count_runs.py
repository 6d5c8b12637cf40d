"""Counts its runs in an object. Its argument is s3://BUCKET/PREFIX or file:///FOLDER."""

import sys

import epochd

store = epochd.ObjectStore(sys.argv[1])
with epochd.connect() as client, client.grant("jobs/count", wait=30) as g:
    objects = g.objects(store)
    runs = objects.get("runs", default="0")  # raises the barrier first
    objects.put("runs", str(int(runs.data) + 1), expected_revision=runs.revision)
print(store.reader("jobs/count").get("runs").data.decode())  # needs no grant
