//! These tests use two S3 servers: SeaweedFS, which honours conditional writes, and rclone, which
//! ignores their conditions.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use epoch_tests::command_line::{Subprocess, run};
use epoch_tests::s3::{Exchange, S3Server};
use epoch_tests::shell::Shell;
use serde_json::json;

use super::site::{KEY, ObjectPoint, ObjectSite};
use super::{prune, recursive, sweep};
use crate::writers::pruning::{self, FirstRequest};
use crate::writers::{SCOPE, Site as _, Writer, checks, story, succeeds};

async fn seaweedfs() -> Result<(Shell, ObjectSite)> {
    let (shell, server) = tokio::try_join!(Shell::with_nodes(1), S3Server::seaweedfs())?;
    Ok((shell, ObjectSite::bucket(server)?))
}

#[tokio::test]
#[ignore = "needs tools (shell, s3): run scripts/test all"]
async fn a_late_write_is_refused_whatever_the_scope() -> Result<()> {
    let (mut shell, site) = seaweedfs().await?;
    story::play_with_expiry(&shell, &site).await?;
    story::play(&shell, &site, &[ObjectPoint::Decided], &[], 0).await?;
    checks::awkward_scopes_get_distinct_fences(&shell, &site).await?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell, s3): run scripts/test all"]
async fn a_store_that_ignores_conditions_is_refused_by_name() -> Result<()> {
    let (mut shell, server) = (Shell::with_nodes(1).await?, S3Server::rclone().await?);
    let (endpoint, site) = (server.endpoint(), ObjectSite::bucket(server)?);
    let a = Writer::next(&shell, "a").await?;
    for mut command in [
        site.write(&a, "text").await?,
        site.advance(&a)?,
        site.command(&a, "delete k")?,
    ] {
        run(&mut command)
            .await?
            .exits(1, &["UNIMPLEMENTED", &endpoint, "ignores If-"])?;
    }
    let mut list = site.reader(&format!("list --scope {SCOPE}"))?;
    let listed = succeeds(&mut list).await?.json()?;
    assert_eq!(
        (&listed["fence"], &listed["objects"]),
        (&json!(null), &json!([]))
    );
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell, s3): run scripts/test all"]
async fn each_request_of_an_upload_survives_a_passing_error() -> Result<()> {
    let (mut shell, site) = seaweedfs().await?;
    let a = Writer::next(&shell, "a").await?;
    // The large content is uploaded in two parts.
    for (status, code, size, exit) in [
        (400, "RequestTimeout", 9 << 20, 0),
        (400, "RequestTimeout", 1, 0),
        (409, "OperationAborted", 2, 0),
        (400, "InvalidArgument", 3, 1),
    ] {
        let content = "x".repeat(size);
        std::fs::write(site.folder.path().join("content"), &content)?;
        let mut put = site.command(&a, &format!("put {KEY} content"))?;
        let mut seen = BTreeSet::new();
        let is_first_attempt = move |request: &Exchange| {
            !request.target.contains("/probe/")
                && seen.insert((request.method.clone(), request.target.clone()))
        };
        let mut proxy = site.behind_proxy(&mut put, is_first_attempt).await?;
        let mut running = Box::pin(run(&mut put));
        let output = loop {
            tokio::select! {
                output = &mut running => break output?,
                request = proxy.held() => request?.fail(status, code).await?,
            }
        };
        output.exits(exit, &[])?;
        ensure!((site.read().await? == content) == (exit == 0), "{code}");
    }
    shell.cluster.unharmed()
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (shell, s3): run scripts/test long"]
    async fn a_folder_appears_at_once_and_a_replaced_holders_not_at_all() -> Result<()> {
        let (mut shell, site) = seaweedfs().await?;
        recursive::all_files_or_none(&shell, &site).await?;
        shell.cluster.unharmed()
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, s3): run scripts/test long"]
    async fn a_sweep_spares_running_writes() -> Result<()> {
        let (mut shell, site) = seaweedfs().await?;
        sweep::spares_running_writes(&shell, &site).await?;
        shell.cluster.unharmed()
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, s3): run scripts/test long"]
    async fn a_write_whose_answer_was_lost_is_found_and_not_made_twice() -> Result<()> {
        let (mut shell, site) = seaweedfs().await?;
        for error in [None, Some((500, "InternalError"))] {
            for is_overtaken in [false, true] {
                let (a, b) = (
                    Writer::next(&shell, "a").await?,
                    Writer::next(&shell, "b").await?,
                );
                let revision = site.writes(&a, "before").await? + 1;
                let mut write = site.write(&a, "unanswered").await?;
                let mut proxy = site.intercept(&mut write).await?;
                let write = Subprocess::spawn(&mut write)?;
                let mut exchange = proxy.held().await?;
                exchange.forward().await?;
                if is_overtaken {
                    site.writes(&b, "next").await?;
                }
                match error {
                    Some((status, code)) => exchange.fail(status, code).await?,
                    None => drop(exchange),
                }
                assert_eq!(
                    write.output().await?.json()?,
                    json!({"revision": revision, "replayed": false})
                );
                let expected = if is_overtaken { "next" } else { "unanswered" };
                assert_eq!(site.read().await?, expected);
            }
        }
        checks::an_intent_takes_effect_once(&shell, &site).await?;
        shell.cluster.unharmed()
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, s3): run scripts/test long"]
    async fn a_prune_admits_no_late_write_and_loses_no_new_one() -> Result<()> {
        let (mut shell, site) = seaweedfs().await?;
        pruning::a_paused_first_writer_is_refused(&shell, &site, FirstRequest::Write).await?;
        let a = Writer::next(&shell, "a").await?;
        succeeds(&mut site.command(&a, &format!("delete {KEY}"))?).await?;
        succeeds(&mut site.reader("sweep --grace 0s")?).await?;
        prune::a_paused_prune_loses_no_write(&shell, &site).await?;
        shell.cluster.unharmed()
    }
}
