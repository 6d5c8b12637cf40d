//! Keys that cannot be saved as files: no write adds one, and those of earlier versions still work.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use epoch_core::PayloadDigest;
use epoch_guard::object::{Content, Key, Write, draft_name};
use tempfile::TempDir;

use super::certificate::certificate;
use super::many::{assert_fails, in_a_folder, plain, stored_contents, texts, tree};
use crate::writers::stored_scope;

fn sha256(text: &str) -> String {
    let digest = PayloadDigest::of(text.as_bytes()).0;
    digest.map(|byte| format!("{byte:02x}")).concat()
}

/// Makes the pointer what a writer of format 4 leaves after it has stored `text` as `key`. That content must
/// be stored as `stand-in` now.
pub(super) fn rename_stand_in(pointer: &Path, key: &str) -> Result<()> {
    let payload = |key| sha256(&format!("put\n{key}\n{}", sha256("text")));
    let json = fs::read_to_string(pointer)?
        .replace("\"stand-in\"", &format!("{key:?}"))
        .replace(&payload("stand-in"), &payload(key));
    let parts = || {
        let (state, rest) = json
            .strip_prefix("{\"state\":")?
            .split_once(",\"writes\":")?;
        let (writes, rest) = rest.split_once(",\"objects\":")?;
        let (objects, checksum) = rest.rsplit_once(",\"sha256\":")?;
        Some((format!("[{state},{writes},{objects}]"), checksum))
    };
    let (summed, checksum) = parts().context("no pointer")?;
    let json = json.replace(checksum, &format!("{:?}}}", sha256(&summed)));
    Ok(fs::write(pointer, json)?)
}

#[tokio::test]
async fn a_key_that_cannot_be_saved_as_a_file_is_refused_before_any_upload() -> Result<()> {
    let ((store, guard), own) = (in_a_folder()?, certificate(1, 0)?);
    let write = plain(&own);
    let longest = format!("site/{}", "n".repeat(255));
    let good = [
        "site/file",
        "site/folder/a",
        "site/file.d/a",
        "site/folde",
        &longest,
    ];
    guard.put_many(&write, texts(good)?).await?;
    for (key, cause) in [
        ("reports/", "names a folder"),
        ("/a", "empty part"),
        ("site//a", "empty part"),
        ("site/../a", "`..`"),
        ("./a", "`..`"),
        (&format!("{longest}n/a"), "255 bytes"),
        (&format!("{}/a", draft_name()), "unfinished download"),
        ("site/file/a/b", "needs \"site/file\" as a folder"),
        ("site/folder", "holds \"site/folder/a\""),
    ] {
        let content = Content::from_bytes("text");
        assert_fails(guard.put(&write, &key.parse()?, content).await, cause);
        assert_fails(guard.put_many(&write, texts(["new", key])?).await, cause);
    }
    let both = texts(["new", "new.d", "new/a"])?;
    assert_fails(guard.put_many(&write, both).await, "this write stores");
    assert_eq!(stored_contents(&store)?.len(), good.len());
    let copy = TempDir::new()?;
    let saved = guard.get_folder(own.scope(), "", copy.path(), drop).await?;
    assert_eq!((saved.revision, tree(copy.path())?.len()), (1, good.len()));
    Ok(())
}

#[tokio::test]
async fn an_odd_key_of_an_earlier_version_is_read_replayed_and_deleted() -> Result<()> {
    let own = certificate(1, 0)?;
    let intent = "once".parse()?;
    let once = Write {
        intent: Some(&intent),
        ..plain(&own)
    };
    let long = format!("site/z/{}", "n".repeat(300));
    // Each sorts after `site/-`, as its stand-in does.
    for (odd, cause) in [
        ("site/z/", "empty part"),
        ("site/../escaped", "`..`"),
        ("site//escaped", "empty part"),
        ("site/-/below", "needs it as a folder"),
        (&long, "name too long"),
    ] {
        let ((store, guard), outside) = (in_a_folder()?, TempDir::new()?);
        guard.put_many(&plain(&own), texts(["site/-"])?).await?;
        guard.put_many(&once, texts(["stand-in"])?).await?;
        rename_stand_in(
            &store.path().join(stored_scope()?).join("pointer.json"),
            odd,
        )?;
        let (key, copy): (Key, _) = (odd.parse()?, outside.path().join("copy"));
        let get = async || guard.get_folder(own.scope(), "site", &copy, drop).await;

        assert_fails(get().await, cause);
        assert_eq!(tree(outside.path())?, []);
        let chunk = guard.get(own.scope(), &key).await?.next().await?;
        assert_eq!(chunk.context("empty")?, "text");
        ensure!(guard.put_many(&once, texts([odd])?).await?.replayed);
        guard.put_many(&plain(&own), texts(["other"])?).await?;
        // The second is the retry of a delete whose answer was lost.
        for _ in 0..2 {
            guard
                .delete(&plain(&own), std::slice::from_ref(&key))
                .await?;
        }
        assert_eq!(get().await?.objects, 1);
    }
    Ok(())
}
