//! This file tests jobs under `run` that can read a store, and cannot write to it.

use anyhow::Result;
use epoch_tests::command_line::run;
use epoch_tests::shell::Shell;
use tokio::process::Command;

use super::certificate::certificate;
use super::site::{KEY, ObjectSite};
use super::stand_in::{Quirks, S3StandIn};
use crate::writers::{SCOPE, Site as _, Writer, wrapped};

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test system"]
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
#[ignore = "needs tools (shell): run scripts/test system"]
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
