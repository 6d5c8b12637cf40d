//! This file tests many objects in one write and in one read, through the library.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_core::{Certificate, Reason};
use epoch_guard::object::{Batch, Content, ObjectError, ObjectGuard, Symlinks, Unfenced, Write};
use http::Method;
use rustix::fs::{CWD, Mode, mkfifoat};
use tempfile::TempDir;

use super::certificate::certificate;
use super::stand_in::{Quirks, S3StandIn};
use crate::writers::stored_scope;

/// More objects than the guard transfers at once.
const SEVERAL: usize = 40;

/// Returns a folder with `count` files of 1 kB, in ten subfolders.
pub(super) fn files(count: usize, version: &str) -> Result<TempDir> {
    let folder = TempDir::new()?;
    for number in 0..count {
        let path = folder.path().join(format!("{}/{number:05}", number % 10));
        fs::create_dir_all(path.with_file_name(""))?;
        fs::write(path, format!("{version:.<995}{number:05}"))?;
    }
    Ok(folder)
}

/// Returns each file's path within the folder, and its content.
pub(super) fn tree(root: &Path) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let (mut found, mut left) = (Vec::new(), vec![root.to_owned()]);
    while let Some(path) = left.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                left.push(entry?.path());
            }
        } else {
            found.push((path.strip_prefix(root)?.to_owned(), fs::read(&path)?));
        }
    }
    found.sort();
    Ok(found)
}

fn batch(folder: impl AsRef<Path>) -> Batch {
    let mut batch = Batch::new();
    batch.add_folder("site", folder.as_ref(), Symlinks::Refuse);
    batch
}

fn texts(keys: impl IntoIterator<Item: AsRef<str>>) -> Result<Batch> {
    let mut batch = Batch::new();
    for key in keys {
        batch.add_bytes(key.as_ref().parse()?, "text");
    }
    Ok(batch)
}

fn plain(certificate: &Certificate) -> Write<'_> {
    Write {
        scope: certificate.scope(),
        certificate,
        intent: None,
        expected_revision: None,
    }
}

fn in_a_folder() -> Result<(TempDir, ObjectGuard)> {
    let store = TempDir::new()?;
    let guard = ObjectGuard::open(&format!("file://{}", store.path().display()), [])?;
    Ok((store, guard))
}

fn stored_contents(store: &TempDir) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    tree(&store.path().join(stored_scope()?).join("data"))
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, ObjectError>, part: &str) {
    let is_named = |error: &ObjectError| error.to_string().contains(part);
    assert!(result.as_ref().is_err_and(is_named), "{part}: {result:?}");
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn ten_times_the_files_cost_at_most_ten_times_the_requests_and_pointer_bytes() -> Result<()> {
    let own = certificate(1, 0)?;
    let mut costs = Vec::new();
    for count in [20, 200] {
        let store = S3StandIn::start(Quirks::default()).await?;
        let (source, copy) = (files(count, "one")?, TempDir::new()?);
        store.guard.put_many(&plain(&own), batch(&source)).await?;
        let write = store.take_requests().await;
        let saving = store
            .guard
            .get_folder(Unfenced(own.scope()), "site", copy.path(), drop);
        assert_eq!(saving.await?.bytes, count as u64 * 1_000);
        let read = store.take_requests().await;
        assert_eq!(tree(copy.path())?, tree(source.path())?);

        assert_eq!(write.count(&Method::PUT, "/data/"), count);
        assert_eq!(
            write.count(&Method::PUT, "/pointer.json"),
            2,
            "with the placeholder"
        );
        assert_eq!(read.count(&Method::GET, "/pointer.json"), 1);
        assert_eq!(read.0.len(), count + 1);
        costs.push((write.0.len(), write.bytes("/pointer.json")));
    }
    let (few, many) = (costs[0], costs[1]);
    ensure!(many.0 <= 10 * few.0 && many.1 <= 10 * few.1, "{costs:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_replay_or_a_refusal_uploads_nothing() -> Result<()> {
    let store = S3StandIn::start(Quirks::default()).await?;
    let (first, second) = (certificate(1, 0)?, certificate(2, 0)?);
    let (source, other) = (files(3, "one")?, files(3, "two")?);
    let intent = "publish".parse()?;
    let put = async |certificate, intent, expected_revision, batch| {
        let write = Write {
            intent,
            expected_revision,
            ..plain(certificate)
        };
        let accepted = store.guard.put_many(&write, batch).await;
        accepted
            .map(|accepted| (accepted.revision, accepted.replayed))
            .map_err(|error| error.reason())
    };
    let once = Some(&intent);
    assert_eq!(
        put(&first, once, Some(0), batch(&source)).await,
        Ok((1, false))
    );
    store.take_requests().await;

    let mismatch = put(&second, None, Some(0), batch(&other)).await;
    assert_eq!(mismatch, Err(Some(Reason::RevisionMismatch)));
    // The refusal for the wrong revision has raised the fence.
    let late = put(&first, None, None, batch(&other)).await;
    assert_eq!(late, Err(Some(Reason::EpochSuperseded)));
    // The same objects count as a replay, even in another order and from memory.
    let mut again = Batch::new();
    for (path, content) in tree(source.path())?.into_iter().rev() {
        again.add_bytes(format!("site/{}", path.display()).parse()?, content);
    }
    assert_eq!(put(&second, once, Some(0), again).await, Ok((1, true)));
    for changed in [other, files(2, "one")?] {
        let reused = put(&second, once, None, batch(&changed)).await;
        assert_eq!(reused, Err(Some(Reason::IntentReused)));
    }
    assert_eq!(store.take_requests().await.count(&Method::PUT, "/data/"), 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_batch_of_one_replays_the_intent_of_a_put() -> Result<()> {
    let ((_store, guard), own) = (in_a_folder()?, certificate(1, 0)?);
    let intent = "once".parse()?;
    let write = Write {
        intent: Some(&intent),
        ..plain(&own)
    };
    guard
        .put(&write, &"k".parse()?, Content::from_bytes("text"))
        .await?;
    ensure!(guard.put_many(&write, texts(["k"])?).await?.replayed);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_further_attempt_does_not_mark_the_replaced_contents_again() -> Result<()> {
    let (store, own) = (
        S3StandIn::start(Quirks::default()).await?,
        certificate(1, 0)?,
    );
    store
        .guard
        .put_many(&plain(&own), texts(["a", "b"])?)
        .await?;
    let quirks = Quirks {
        conflicts: 2,
        ..Quirks::default()
    };
    store.change(quirks).await;
    store.take_requests().await;
    store
        .guard
        .put_many(&plain(&own), texts(["a", "b"])?)
        .await?;
    let requests = store.take_requests().await;
    assert_eq!(requests.count(&Method::PUT, "/pointer.json"), 3);
    assert_eq!(requests.count(&Method::PUT, "/replaced/"), 2);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_bad_batch_is_refused_before_anything_is_stored() -> Result<()> {
    let ((store, guard), own) = (in_a_folder()?, certificate(1, 0)?);
    let put = async |batch| guard.put_many(&plain(&own), batch).await;
    let in_folder = async |prefix, symlinks, make: &dyn Fn(&Path) -> std::io::Result<()>| {
        let source = files(2, "one")?;
        make(&source.path().join("1"))?;
        let mut batch = Batch::new();
        batch.add_folder(prefix, source.path(), symlinks);
        anyhow::Ok(put(batch).await)
    };
    let (refuse, follow) = (Symlinks::Refuse, Symlinks::Follow);
    for (target, symlinks, cause) in [
        ("00001", refuse, "link\" is a symbolic link"),
        ("missing", follow, "link\": No such file"),
        ("..", follow, "link\" leads to a folder above"),
    ] {
        let link = |folder: &Path| symlink(target, folder.join("link"));
        assert_fails(in_folder("", symlinks, &link).await?, cause);
    }
    let pipe = |folder: &Path| Ok(mkfifoat(CWD, folder.join("pipe"), Mode::RWXU)?);
    assert_fails(
        in_folder("", refuse, &pipe).await?,
        "pipe\" is no regular file",
    );
    for (name, cause) in [(&b"a\xff"[..], "not UTF-8"), (b"a\nb", "control character")] {
        let name: &std::ffi::OsStr = std::os::unix::ffi::OsStrExt::from_bytes(name);
        let file = |folder: &Path| fs::write(folder.join(name), "");
        assert_fails(in_folder("", refuse, &file).await?, cause);
    }
    let long = "p".repeat(1_020);
    for (prefix, cause) in [
        (".", "empty part"),
        ("/a", "empty part"),
        (&long, "1028 bytes"),
    ] {
        assert_fails(in_folder(prefix, refuse, &|_| Ok(())).await?, cause);
    }
    let empty = TempDir::new()?;
    fs::create_dir(empty.path().join("below"))?;
    assert_fails(put(batch(&empty)).await, "has no files");
    assert_fails(
        put(batch(empty.path().join("missing"))).await,
        "No such file",
    );
    assert_fails(put(texts(["a", "b", "a"])?).await, "the key \"a\" twice");
    let too_many = texts((0..=100_000).map(|number| number.to_string()))?;
    assert_fails(put(too_many).await, "more than 100000 objects");
    // JSON escapes each quote, which doubles its size.
    let quotes = "\"".repeat(1_000);
    let too_long = texts((0..15_000).map(|number| format!("{number}{quotes}")))?;
    assert_fails(put(too_long).await, "list of objects would exceed");
    assert_eq!(fs::read_dir(&store)?.count(), 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_file_that_changes_or_vanishes_leaves_the_scope_as_it_was() -> Result<()> {
    let ((store, guard), own) = (in_a_folder()?, certificate(1, 0)?);
    guard
        .put_many(&plain(&own), batch(&files(2, "one")?))
        .await?;
    let before = (
        guard.list(Unfenced(own.scope())).await?,
        stored_contents(&store)?,
    );
    let vanish: fn(&Path) -> std::io::Result<()> = |path| fs::remove_file(path);
    let grow = |path: &Path| fs::write(path, [0; 1_001]);
    let touch = |path: &Path| fs::File::open(path)?.set_modified(std::time::UNIX_EPOCH);
    for (change, cause) in [
        (vanish, "No such file"),
        (grow, "it has changed"),
        (touch, "it has changed"),
    ] {
        let source = files(SEVERAL, "two")?;
        let (last, once) = (source.path().join("9/00039"), Once::new());
        let mut batch = batch(&source);
        batch.on_progress(move |bytes| {
            if bytes > 0 {
                once.call_once(|| assert!(change(&last).is_ok()));
            }
        });
        let failed = guard.put_many(&plain(&own), batch).await;
        assert_fails(failed, &format!("00039\": {cause}"));
        assert_eq!(
            (
                guard.list(Unfenced(own.scope())).await?,
                stored_contents(&store)?
            ),
            before
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_listing_reads_one_revision_until_a_sweep_removes_it() -> Result<()> {
    let ((store, guard), own) = (in_a_folder()?, certificate(1, 0)?);
    guard
        .put_many(&plain(&own), batch(&files(3, "one")?))
        .await?;
    let old = guard
        .list(Unfenced(own.scope()))
        .await?
        .context("no listing")?;
    guard
        .put_many(&plain(&own), batch(&files(2, "two")?))
        .await?;
    let (replaced, kept) = ("site/0/00000".parse()?, "site/2/00002".parse()?);

    assert_eq!(guard.sweep(None, Duration::from_secs(900)).await?.kept, 2);
    let chunk = guard.get_listed(&old, &replaced).await?.next().await?;
    ensure!(chunk.context("empty")?.starts_with(b"one"));
    assert_eq!(guard.sweep(None, Duration::ZERO).await?.removed, 2);
    assert_fails(
        guard.get_listed(&old, &replaced).await,
        "a sweep has removed it",
    );
    guard.get_listed(&old, &kept).await?;
    fs::remove_dir_all(store.path().join(stored_scope()?).join("data"))?;
    assert_fails(guard.get_listed(&old, &kept).await, "it is missing");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_saved_folder_may_be_a_link_but_none_of_its_subfolders() -> Result<()> {
    let ((_store, guard), own) = (in_a_folder()?, certificate(1, 0)?);
    let objects = texts(["site/a/one/file", "site/a/two/file"])?;
    guard.put_many(&plain(&own), objects).await?;
    let outside = TempDir::new()?;
    let (copy, link) = (outside.path().join("copy"), outside.path().join("link"));
    fs::create_dir_all(copy.join("a/one"))?;
    symlink(&copy, &link)?;
    let get = async || {
        guard
            .get_folder(Unfenced(own.scope()), "site", &link, drop)
            .await
    };
    for leads_to in ["one", "../..", "missing"] {
        symlink(leads_to, copy.join("a/two"))?;
        assert_fails(get().await, "\"a/two\" is a link");
        ensure!(!copy.join("a/one/file").exists(), "{leads_to}");
        fs::remove_file(copy.join("a/two"))?;
    }
    let link_meanwhile = |_bytes| drop(symlink("one", copy.join("a/two")));
    let saving = guard.get_folder(Unfenced(own.scope()), "site", &link, link_meanwhile);
    assert_fails(saving.await, "\"a/two\" is a link");
    ensure!(!copy.join("a/one/file").exists());
    fs::remove_file(copy.join("a/two"))?;
    assert_eq!(get().await?.objects, 2);
    assert_eq!(tree(&copy)?.len(), 2);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_saved_folder_changes_only_if_every_object_fits_and_is_whole() -> Result<()> {
    let ((store, guard), own) = (in_a_folder()?, certificate(1, 0)?);
    let (outside, source) = (TempDir::new()?, files(3, "two")?);
    let copy = outside.path().join("copy");
    fs::create_dir_all(copy.join("0"))?;
    fs::create_dir_all(copy.join("folder"))?;
    fs::write(copy.join("0/00000"), "old")?;
    fs::set_permissions(copy.join("0/00000"), fs::Permissions::from_mode(0o604))?;
    let before = tree(outside.path())?;
    let get = async |prefix| {
        guard
            .get_folder(Unfenced(own.scope()), prefix, &copy, drop)
            .await
    };
    let long = format!("long/new/{}", "n".repeat(300));
    for (keys, prefix, cause) in [
        (["up/a", "up/../escaped"], "up", "`..`"),
        (["root/a", "root//escaped"], "root", "empty part"),
        (["both/a", "both/a/b"], "both/", "needs it as a folder"),
        (["taken/a", "taken/folder"], "taken", "no regular file"),
        (["file/a", "file/0/00000/b"], "file", "00000\" is a file"),
        (["long/a", &long], "long", "name too long"),
        (["pages/a", "page"], "page", "no object below \"page/\""),
    ] {
        guard.put_many(&plain(&own), texts(keys)?).await?;
        assert_fails(get(prefix).await, cause);
        assert_eq!(tree(outside.path())?, before, "{cause}");
    }
    let revision = guard.put_many(&plain(&own), batch(&source)).await?.revision;
    let mut contents = stored_contents(&store)?.into_iter();
    let (name, good) = contents
        .find(|(_, content)| content.ends_with(b"00002"))
        .context("lost")?;
    let content = store.path().join(stored_scope()?).join("data").join(name);
    fs::write(&content, "damaged")?;
    assert_fails(get("site").await, "SHA-256");
    assert_eq!(tree(outside.path())?, before);

    fs::write(&content, good)?;
    assert_eq!(get("site").await?.revision, revision);
    assert_eq!(tree(&copy)?, tree(source.path())?);
    assert_eq!(
        fs::metadata(copy.join("0/00000"))?.permissions().mode() & 0o777,
        0o604
    );
    assert_eq!(fs::read_dir(&copy)?.count(), 4, "no folder of drafts");
    Ok(())
}
