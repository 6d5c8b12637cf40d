"""Tests the object store that keeps its objects in a folder."""

from __future__ import annotations

import array
import asyncio
import hashlib
import io
import os
import pickle
import re
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from support import EXAMPLES, IS_LONG, PATIENCE, Workers, epochctl, in_event_loop, until

import epochd
from epochd import Admission, Client, ObjectContent, ObjectStore

MIB = 1 << 20


@pytest.fixture
def store(tmp_path: Path) -> ObjectStore:
    (folder := tmp_path / "a store %41").mkdir()
    return ObjectStore(folder)


def contents(tmp_path: Path) -> list[Path]:
    return list(tmp_path.glob("*/*/data/*"))


class Stalling(io.BytesIO):
    """A file that blocks just before its end, which pauses an upload."""

    def __init__(self) -> None:
        super().__init__(b"part")
        self.stalled, self.resume = threading.Event(), threading.Event()

    def read(self, size: int | None = -1) -> bytes:
        if not (chunk := super().read(size)):
            self.stalled.set()
            assert self.resume.wait(PATIENCE)
        return chunk


def test_the_example_loses_no_update_between_threads(
    store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.argv", ["", store.url])
    example = (EXAMPLES / "count_runs.py").read_text()
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda _: exec(example, {}), range(4)))
    assert store.reader("jobs/count").get("runs") == ObjectContent(b"4", 4)


def test_any_buffer_is_stored_and_an_open_file_is_flushed(
    client: Client, scope: str, store: ObjectStore, tmp_path: Path
) -> None:
    buffer: Any = array.array("B", b"small")
    with client.grant(scope) as g, open(tmp_path / "copy", "wb") as file:
        g.objects(store).put("k", buffer)
        g.objects(store).download("k", file)
        assert (tmp_path / "copy").read_bytes() == b"small"


def test_each_kind_of_content_is_read_back(
    client: Client, scope: str, store: ObjectStore, tmp_path: Path
) -> None:
    data = os.urandom(2 * MIB + 1)
    (file := tmp_path / "file").write_bytes(data)
    kinds: list[Any] = [(b"", b""), ("é", "é".encode()), (file, data), (io.BytesIO(data), data)]
    with client.grant(scope) as g:
        objects = g.objects(store.url)
        for revision, (content, stored) in enumerate(kinds, 1):
            assert objects.put("a/k", content) == Admission(False, revision)
            assert objects.get("a/k") == ObjectContent(stored, revision)
        objects.put("b", "other")
        info = epochd.ObjectInfo(len(data), hashlib.sha256(data).hexdigest(), g.epoch, 4)
        assert objects.list("a/") == epochd.Listing({"a/k": info}, 5)
        objects.delete("a/k", "b", "never")
        assert objects.get("b", default="") == ObjectContent(b"", 6)
        assert objects.sweep() == epochd.Swept(0, 0, 5)
    assert pickle.loads(pickle.dumps(store)).sweep(grace=0).removed == 5


def test_the_command_line_shares_objects_and_intents(
    client: Client, scope: str, store: ObjectStore, tmp_path: Path
) -> None:
    (file := tmp_path / "file").write_text("one")
    with client.grant(scope) as g:
        flags = f"--scope={scope}", f"--certificate={g.certificate}", "--intent=once"
        epochctl("object", "put", store.url, "k", str(file), *flags)
        objects = g.objects(store)
        assert objects.get("k").data == b"one"
        assert objects.put("k", "one", intent="once") == Admission(True, 1)
        with pytest.raises(epochd.IntentReused):
            objects.put("k", "two", intent="once")
        with pytest.raises(epochd.RevisionMismatch):
            objects.delete("k", expected_revision=0)
        objects.put("k", "two", expected_revision=1)
    epochctl("object", "get", store.url, "k", str(file), flags[0])
    assert file.read_text() == "two"


def test_a_paused_writer_is_refused_after_its_successor_has_read(
    client: Client, scope: str, store: ObjectStore, workers: Workers
) -> None:
    late = workers.start("stores_objects.py", "late", store.url, scope)
    epoch = late.read_line()
    late.process.send_signal(signal.SIGSTOP)
    epochctl("revoke", scope, "--epoch", epoch)
    with client.grant(scope, wait=PATIENCE) as g:
        read = g.objects(store).get("k")
        assert not g.advance(store)
        late.send_line()
        late.process.send_signal(signal.SIGCONT)
        # Either error can come: the cluster's notice of the loss races with the store's refusal.
        assert re.search("Superseded: |GrantLost: ", late.wait()[1])
        assert g.objects(store).get("k") == read == ObjectContent(b"first", 1)


def test_a_former_grant_stores_nothing_and_learns_what_took_effect(
    client: Client, scope: str, store: ObjectStore
) -> None:
    with client.grant(scope) as g:
        former = g.objects(store)
        former.put("k", "first", intent="first")
    with pytest.raises(epochd.GrantLost, match="released"):
        former.delete("k")
    with client.grant(scope, barriers=[store]):
        for intent in ["first", "second"]:
            with pytest.raises(epochd.Superseded) as late:
                former.put("k", intent, intent=intent)
            assert (late.value.intent, late.value.intent_recorded) == (intent, intent == "first")
    assert store.reader(scope).get("k") == ObjectContent(b"first", 1)


def test_a_grant_below_a_floor_is_superseded(
    client: Client, scope: str, store: ObjectStore
) -> None:
    with client.grant(scope, barriers=[store]) as g:
        former = g.objects(store)
    store.intent_age("1s")
    prune = "object", "prune", store.url, f"--prefix={scope}", "--after=1s", "--yes"
    until(lambda: epochctl(*prune)["forgotten"])
    with pytest.raises(epochd.Superseded, match="acquire"):
        former.put("k", "late")


def test_the_end_of_the_block_stops_an_upload(
    client: Client, scope: str, store: ObjectStore, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with ThreadPoolExecutor() as pool:
        with client.grant(scope) as g:
            upload = pool.submit(g.objects(store).put, "k", source := Stalling())
            assert source.stalled.wait(PATIENCE)
        until(lambda: not contents(tmp_path))
        source.resume.set()
        assert isinstance(upload.exception(), epochd.GrantLost)
    assert "ended before its write" in caplog.text
    assert store.reader(scope).list().objects == {}


@in_event_loop
async def test_a_stalled_upload_leaves_the_loop_free_and_can_be_cancelled(
    client: Client, scope: str, store: ObjectStore, tmp_path: Path
) -> None:
    async with client.grant(scope, barriers=[store]) as g:
        objects = g.objects(store)
        assert not await objects.aadvance()
        upload = asyncio.ensure_future(objects.aput("k", source := Stalling()))
        assert await asyncio.to_thread(source.stalled.wait, PATIENCE)
        await objects.aput("k", "whole")
        upload.cancel()
        with pytest.raises(asyncio.CancelledError):
            await upload
        source.resume.set()
        assert await objects.adownload("k", tmp_path / "copy") == 1
        assert (tmp_path / "copy").read_text() == "whole"


@pytest.mark.parametrize("way", ["from_stdin", "from_stdin_async"])
def test_ctrl_c_ends_an_upload_from_a_silent_pipe(
    scope: str, store: ObjectStore, workers: Workers, tmp_path: Path, way: str
) -> None:
    worker = workers.start("stores_objects.py", way, store.url, scope)
    worker.send_line("x" * 2 * MIB)
    until(lambda: any(file.stat().st_size == 2 * MIB for file in contents(tmp_path)))
    # Wait until the worker is blocked in its read, because Python misses a signal that arrives just
    # before that.
    stat = Path(f"/proc/{worker.process.pid}/stat")
    until(lambda: stat.read_text().split()[2] == "S")
    worker.process.send_signal(signal.SIGINT)
    assert worker.process.wait(PATIENCE) == -signal.SIGINT
    assert (store.reader(scope).list().objects, contents(tmp_path)) == ({}, [])


@pytest.mark.parametrize("way", ["forked", "greenlets"])
def test_children_and_greenlets_use_the_store(
    scope: str, store: ObjectStore, workers: Workers, way: str
) -> None:
    assert workers.start("stores_objects.py", way, store.url, scope).wait() == (0, "")


def test_a_large_object_streams(
    scope: str, store: ObjectStore, workers: Workers, tmp_path: Path
) -> None:
    with open(tmp_path / "large", "wb") as file:
        size = file.truncate((1024 if IS_LONG else 100) * MIB)
    worker = workers.start("stores_objects.py", "large", store.url, scope)
    worker.send_line(file.name)
    assert int(worker.read_line()) == size
    assert int(worker.read_line()) * 1024 < 100 * MIB


def test_only_a_whole_object_replaces_a_file(
    client: Client, scope: str, store: ObjectStore, tmp_path: Path
) -> None:
    (file := tmp_path / "file").touch(0o600)
    with client.grant(scope) as g:
        g.objects(store).put("k", "good")
    store.reader(scope).download("k", str(file))
    contents(tmp_path)[0].write_bytes(bytes(2 * MIB))
    with pytest.raises(epochd.Error, match="SHA-256"):
        store.reader(scope).download("k", file)
    with pytest.raises(epochd.ObjectNotFound):
        store.reader(scope).download("other", file)
    assert (file.read_text(), file.stat().st_mode & 0o777) == ("good", 0o600)
    assert not list(tmp_path.glob(".*"))


def test_bad_content_stores_nothing(
    client: Client, scope: str, store: ObjectStore, tmp_path: Path
) -> None:
    (used := io.BytesIO(b"content")).read(1)
    cases: list[Any] = [("k", used), ("k", io.StringIO()), ("k", None), ("", "x"), (1, "x")]
    with client.grant(scope) as g:
        for key, content in cases:
            with pytest.raises(epochd.UsageError):
                g.objects(store).put(key, content)
        with pytest.raises(FileNotFoundError):
            g.objects(store).put("k", tmp_path / "missing")
        assert g.objects(store).list() == epochd.Listing({}, 0)


def test_many_objects_are_one_write_and_one_read(
    client: Client, scope: str, store: ObjectStore, tmp_path: Path
) -> None:
    large = os.urandom(2 * MIB + 1)
    (file := tmp_path / "file").write_bytes(large)
    given: dict[str, Any] = {f"n/{n}": str(n) for n in range(40)}
    given.update(empty=b"", file=file, buffer=array.array("B", b"small"))
    stored = {**{f"n/{n}": b"%d" % n for n in range(40)}, "empty": b"", "file": large}
    with client.grant(scope) as g:
        objects = g.objects(store)
        assert objects.put_many(given, intent="i", expected_revision=0) == Admission(False, 1)
        assert objects.put_many(reversed([*given.items()]), intent="i") == Admission(True, 1)
        with pytest.raises(epochd.IntentReused):
            objects.put_many({"empty": b""}, intent="i")
        with pytest.raises(epochd.RevisionMismatch):
            objects.put_many(given, expected_revision=0)
        assert objects.get_many(stored) == {k: ObjectContent(v, 1) for k, v in stored.items()}
        assert (objects.put_many({}), objects.get_many([])) == (Admission(False, 2), {})
    assert store.reader(scope).get_many(["buffer"]) == {"buffer": ObjectContent(b"small", 2)}
    with pytest.raises(epochd.ObjectNotFound, match="never"):
        store.reader(scope).get_many(["file", "never"])
    with client.grant(scope, barriers=[store]), pytest.raises(epochd.Superseded):
        objects.put_many({"late": "x", "later": "y"})
    assert len(contents(tmp_path)) == len(given)


@in_event_loop
async def test_a_folder_is_stored_and_saved_and_shares_its_intent_with_the_command_line(
    client: Client, scope: str, store: ObjectStore, tmp_path: Path
) -> None:
    (source := tmp_path / "source").mkdir()
    (source / "é").mkdir()
    (source / "é/page").write_text("page")
    (source / "link").symlink_to("é/page")
    async with client.grant(scope) as g:
        objects = g.objects(store)
        with pytest.raises(epochd.UsageError, match="symbolic link"):
            await objects.aput_folder("site", source)
        with pytest.raises(epochd.ObjectNotFound) as missing:
            await objects.adownload_folder("site", tmp_path / "copy")
        assert missing.value.detail["revision"] == 0
        await objects.aput_folder("site", str(source), follow_symlinks=True, intent="i")
        flags = f"--scope={scope}", f"--certificate={g.certificate}", "--intent=i", "-r"
        put = "object", "put", store.url, "site/", str(source), "--follow-symlinks"
        assert epochctl(*put, *flags)["replayed"]
        assert await objects.adownload_folder("site", tmp_path / "copy") == 1
    assert [(tmp_path / "copy" / name).read_text() for name in ["é/page", "link"]] == ["page"] * 2


def test_a_bad_batch_stores_nothing(
    client: Client, scope: str, store: ObjectStore, tmp_path: Path
) -> None:
    cases: list[Any] = [
        ([("k", "a"), ("k", "b")], "twice"),
        ({"good": "a", "b\nad": "b"}, "control character"),
        ({"k": io.BytesIO()}, "open file"),
        ({"k": None}, "NoneType"),
        ({"k": tmp_path / "missing"}, "missing"),
        ({"k": tmp_path}, "no regular file"),
        (["ab"], "no pair"),
        (tmp_path, "put_folder"),
    ]
    with client.grant(scope) as g:
        for given, cause in cases:
            with pytest.raises(epochd.UsageError, match=cause):
                g.objects(store).put_many(given)
        with pytest.raises(epochd.UsageError, match="must be a path"):
            g.objects(store).put_folder("p", "")
    assert not contents(tmp_path)


def test_a_folders_download_reports_progress_and_ends_with_its_block(
    client: Client, scope: str, store: ObjectStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reports: list[object] = []
    copy = tmp_path / "copy"
    with ThreadPoolExecutor() as pool:
        with client.grant(scope) as g:
            g.objects(store).put_many({"k": "text"})
            # Replace the stored content by a pipe, so that its download never ends.
            (content := contents(tmp_path)[0]).unlink()
            os.mkfifo(content)
            pipe = io.FileIO(os.open(content, os.O_RDWR | os.O_NONBLOCK), "r+")
            monkeypatch.setattr("epochd._lease.Lease.progress", lambda lease: reports.append(lease))
            download = pool.submit(g.objects(store).download_folder, "", copy)
            until(lambda: pipe.write(bytes(MIB)) and len(reports) > 1)
        assert isinstance(download.exception(), epochd.GrantLost)
    pipe.close()
    until(lambda: not [*copy.iterdir()])


def test_no_secret_is_shown() -> None:
    options = {"endpoint": "http://127.0.0.1:1", "access_key_id": "a", "secret_access_key": "hush"}
    assert "hush" not in repr(ObjectStore("s3://b/p", options))
    cases: list[Any] = [
        ("s3://a:hush@b", {}),
        ("s3://b", {"secrt": "hush"}),
        ("s3://b", {"token": b"hush"}),
    ]
    for url, more in cases:
        with pytest.raises(epochd.UsageError) as refused:
            ObjectStore(url, {**options, **more})
        assert "hush" not in str(refused.value)


def test_an_intent_is_replayed_until_the_age_that_the_store_has(
    client: Client, store: ObjectStore, scope: str
) -> None:
    assert store.intent_age() == 7 * 86_400
    assert store.intent_age("30d") == ObjectStore(store.url).intent_age() == 30 * 86_400
    with pytest.raises(epochd.UsageError):
        store.intent_age(0)
    with client.grant(scope) as g:
        objects = g.objects(store)
        assert [objects.delete("k", intent="i").replayed for _ in range(2)] == [False, True]
        store.intent_age("1s")
        until(lambda: not objects.delete("k", intent="i").replayed)
