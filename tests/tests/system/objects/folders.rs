//! This file tests keys and paths that name folders, in `put`, `get` and `delete`.

use std::fs;

use anyhow::{Context as _, Result};
use epoch_tests::command_line::{ProcessOutput, run};
use epoch_tests::shell::Shell;
use rustix::process::Signal;
use serde_json::json;

use super::many::tree;
use super::site::{ObjectPoint, ObjectSite};
use crate::writers::{Site as _, Writer, is_superseded};

struct Holder<'a>(&'a ObjectSite, Writer<'a>);

impl Holder<'_> {
    async fn exits(&self, args: &str, code: i32, part: &str) -> Result<ProcessOutput> {
        let output = run(&mut self.0.command(&self.1, args)?).await?;
        output.exits(code, &[part]).context(args.to_owned())?;
        Ok(output)
    }

    async fn does(&self, args: &str) -> Result<ProcessOutput> {
        self.exits(args, 0, "").await
    }

    async fn keys(&self) -> Result<String> {
        let listed = self.does("list").await?.json()?;
        let objects = listed["objects"].as_array().context("no objects")?;
        let keys = objects.iter().filter_map(|object| object["key"].as_str());
        Ok(keys.into_iter().collect::<Vec<_>>().join(" "))
    }
}

/// Creates these files. Each file's content is its path.
fn create(site: &ObjectSite, paths: &[&str]) -> Result<()> {
    for path in paths {
        let file = site.folder.path().join(path);
        fs::create_dir_all(file.with_file_name(""))?;
        fs::write(file, path)?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_file_keeps_its_name_in_a_folder_of_the_store_or_of_the_host() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let a = Holder(&site, Writer::next(&shell, "a").await?);
    create(&site, &["a.csv", "in/b.csv", "out/old"])?;
    a.does("put reports/ a.csv").await?;
    a.does("put reports/ in/b.csv").await?;
    a.does("put both/ a.csv in/b.csv").await?;
    for (args, code, cause) in [
        ("put reports/ -", 2, "add the object's name"),
        ("put reports/ /dev/stdin", 2, "add the object's name"),
        ("put reports/ a.csv /dev/fd/0", 2, "has no name"),
        ("put reports/ in", 2, "--recursive"),
        ("put / a.csv", 2, "empty part"),
        ("get reports out", 1, "--recursive"),
        ("get reports/", 1, "--recursive"),
    ] {
        a.exits(args, code, cause).await?;
    }
    let keys = "both/a.csv both/b.csv reports/a.csv reports/b.csv";
    assert_eq!(a.keys().await?, keys);

    a.does("get reports/a.csv out").await?;
    a.does("get reports/b.csv out/new/").await?;
    let saved = [
        ("a.csv", "a.csv"),
        ("new/b.csv", "in/b.csv"),
        ("old", "out/old"),
    ];
    let saved = saved.map(|(path, text)| (path.into(), text.into()));
    assert_eq!(tree(&site.folder.path().join("out"))?, saved);
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_folder_is_deleted_recursively_and_never_missed_in_silence() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let a = Holder(&site, Writer::next(&shell, "a").await?);
    create(
        &site,
        &[
            "in/site/a",
            "in/site/css/b",
            "in/site.txt",
            "in/sites/c",
            "in/x",
        ],
    )?;
    a.does("put w in -r").await?;
    let before = a.keys().await?;
    for (args, cause) in [
        ("delete w/site/", "is a folder"),
        ("delete w/x w/site", "is a folder"),
        ("delete w/site/*", "no wildcard"),
        ("delete -r w/*.txt", "no wildcard"),
        ("delete -r /w/site", "empty part"),
        ("delete /w/site/", "empty part"),
        ("delete -r ../w", "empty part"),
        ("delete ./w/*", "no wildcard"),
        ("delete ./w/x", "unlike the stored keys"),
    ] {
        a.exits(args, 2, cause).await?;
    }
    assert_eq!(a.keys().await?, before);

    let deleted = |revision, replayed, objects| json!({"revision": revision, "replayed": replayed, "objects": objects});
    let once = "delete -r w/site w/site/css/ w/x --intent once";
    assert_eq!(a.does(once).await?.json()?, deleted(2, false, 3));
    assert_eq!(a.keys().await?, "w/site.txt w/sites/c");
    assert_eq!(
        a.does("delete -r w/site/").await?.json()?,
        deleted(3, false, 0)
    );
    a.does("put w/site/ in/x").await?;
    assert_eq!(a.does(once).await?.json()?, deleted(2, true, 0));

    let late = site.command(&a.1, "delete -r w")?;
    let late = site.pause(late, ObjectPoint::Decided).await?;
    let b = Holder(&site, Writer::next(&shell, "b").await?);
    b.does("advance").await?;
    is_superseded(&late.end(Signal::CONT).await?)?;
    let all = run(site.command(&b.1, "delete -r")?.arg("")).await?;
    assert_eq!(all.json()?, deleted(5, false, 3));
    assert_eq!(b.does("sweep --grace 0s").await?.json()?["removed"], 6);
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_file_becomes_a_folder_or_the_reverse_only_after_a_delete() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let a = Holder(&site, Writer::next(&shell, "a").await?);
    create(&site, &["file/docs", "folder/docs/index"])?;
    let here = site.folder.path();
    a.does("put site file -r").await?;
    for (source, cause) in [
        ("folder", "delete that object"),
        ("file", "delete that folder"),
    ] {
        let put = format!("put site {source} -r");
        a.exits(&put, 2, cause).await?;
        a.does("delete -r site/docs").await?;
        a.does(&put).await?;
        a.does(&format!("get site copy/{source} -r")).await?;
        assert_eq!(
            tree(&here.join("copy").join(source))?,
            tree(&here.join(source))?
        );
    }

    // Pause the first write before it takes effect, so that both writes pass the check that comes
    // before the upload.
    let slow = site.command(&a.1, "put race folder -r")?;
    let slow = site.pause(slow, ObjectPoint::Decided).await?;
    a.does("put race file -r").await?;
    slow.end(Signal::CONT)
        .await?
        .exits(2, &["delete that object"])?;
    assert_eq!(a.keys().await?, "race/docs site/docs");
    assert_eq!(a.does("sweep --grace 0s").await?.json()?["kept"], 0);
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_key_that_is_no_path_is_written_read_and_deleted_by_its_name() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let a = Holder(&site, Writer::next(&shell, "a").await?);
    create(&site, &["old", "in/new"])?;
    let keys = ["/var/log", "https://example.com/a", "blog/post", "blog"];
    for key in keys {
        for file in ["old", "in/new"] {
            a.does(&format!("put {key} {file}")).await?;
            assert_eq!(a.does(&format!("get {key}")).await?.stdout, file);
        }
    }
    a.exits("put blog in -r", 2, "delete that object").await?;
    a.does(&format!("delete {}", keys.join(" "))).await?;
    assert_eq!(a.keys().await?, "");
    shell.cluster.unharmed()
}
