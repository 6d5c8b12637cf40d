//! This file tests that a read with a grant raises the fence, unless its job cannot write at all.

use anyhow::Result;
use epoch_core::{Certificate, Reason};
use epoch_guard::object::{Content, ObjectError, ObjectGuard, Unfenced, Write};
use epoch_tests::command_line::run;
use epoch_tests::shell::Shell;
use tokio::process::Command;

use super::certificate::certificate;
use super::site::{KEY, ObjectSite};
use super::stand_in::{Quirks, S3StandIn};
use crate::writers::{SCOPE, Site as _, Writer, is_superseded, succeeds, wrapped};

#[tokio::test]
async fn each_read_of_the_library_raises_the_fence_unless_it_is_unfenced() -> Result<()> {
    let (store, copy) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let guard = ObjectGuard::open(&format!("file://{}", store.path().display()), [])?;
    let key = "site/page".parse()?;
    let put = async |certificate: &Certificate| {
        let write = Write {
            scope: certificate.scope(),
            certificate,
            intent: None,
            expected_revision: None,
        };
        guard.put(&write, &key, Content::from_bytes("text")).await
    };
    let read = async |kind, own: &Certificate| match kind {
        1 => guard.list(own).await.map(drop),
        2 => guard.get(own, &key).await.map(drop),
        _ => (guard.get_folder(own, "site", copy.path(), drop).await).map(drop),
    };
    let reason = |error: ObjectError| error.reason();
    for kind in 1..=3 {
        let (old, new) = (certificate(kind, 0)?, certificate(kind + 1, 0)?);
        put(&old).await?;
        guard.get(Unfenced(new.scope()), &key).await?;
        put(&old).await?;
        read(kind, &new).await?;
        let superseded = Some(Reason::EpochSuperseded);
        assert_eq!(put(&old).await.err().and_then(reason), superseded);
        assert_eq!(read(kind, &old).await.err().and_then(reason), superseded);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_read_with_the_flag_certificate_raises_the_fence() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let a = Writer::next(&shell, "a").await?;
    site.writes(&a, "content").await?;
    let b = Writer::next(&shell, "b").await?;
    let get = format!("get {KEY} --certificate {}", b.certificate);
    let mut elsewhere = site.command(&b, &format!("{get} --scope other"))?;
    run(&mut elsewhere)
        .await?
        .exits(1, &["CERTIFICATE_INVALID"])?;
    succeeds(site.command(&b, &get)?.env_remove("EPOCH_CERT_FILE")).await?;
    is_superseded(&run(&mut site.write(&a, "late").await?).await?)?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn only_a_job_that_can_never_write_reads_without_the_barrier() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let site = ObjectSite::folder()?;
    let writer = Writer::next(&shell, "a").await?;
    site.writes(&writer, "content").await?;
    let reader = Writer::next(&shell, "b").await?;
    let get = &format!("get {KEY}");
    for (failure, code, message, content) in [
        ("EACCES", 0, "raises no barrier", "content"),
        ("EROFS", 0, "raises no barrier", "content"),
        ("ENOSPC", 1, "free space", ""),
    ] {
        // Inject the errors with strace, because a file's mode would not stop root.
        let mut strace = Command::new("strace");
        strace.args(["-f", "-o", "/dev/null", "--trace=/^rename"]);
        strace.arg(format!("--inject=/^rename:error={failure}"));
        let output = run(&mut wrapped(strace, &site.command(&reader, get)?)).await?;
        output.exits(code, &[message])?;
        assert_eq!(output.stdout, content, "{failure}");
    }

    let other_cluster = Shell::with_nodes(1).await?;
    let stranger = Writer::next(&other_cluster, "c").await?;
    let output = run(&mut site.command(&stranger, get)?).await?;
    output.exits(0, &["raises no barrier"])?;
    assert_eq!(output.stdout, "content");
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_bucket_that_denies_writes_forbids_the_barrier() -> Result<()> {
    let quirks = Quirks {
        is_read_only: true,
        ..Quirks::default()
    };
    let store = S3StandIn::start(quirks).await?;
    let raised = store
        .guard
        .advance(&SCOPE.parse()?, &certificate(1, 0)?)
        .await;
    let error = raised.unwrap_err();
    assert!(error.is_forbidden());
    // The cause directly follows the store's name, and the XML is left out.
    let message = error.to_string();
    let cause = message.split_once(": ").unwrap().1;
    let is_first = cause.starts_with("403 Forbidden: AccessDenied (PUT http");
    assert!(is_first && !message.contains('<'), "{message}");
    Ok(())
}
