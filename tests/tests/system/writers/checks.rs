//! These checks apply to both git and object stores.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::command_line::run;
use epoch_tests::shell::Shell;
use rustix::process::Signal;
use serde_json::json;

use super::{Site, Writer, is_superseded, succeeds};

/// Holder A dies between its write and the answer. A repeats the intent, and then its successor
/// repeats it too.
pub(crate) async fn an_intent_takes_effect_once<S: Site>(shell: &Shell, site: &S) -> Result<()> {
    let with_intent = async |writer, text| {
        let mut write = site.write(writer, text).await?;
        write.args(["--intent", "publish"]);
        anyhow::Ok(write)
    };
    let a = Writer::next(shell, "a").await?;
    succeeds(&mut site.advance(&a)?).await?;
    let paused = site
        .pause(with_intent(&a, "once").await?, S::LANDED)
        .await?;
    ensure!(paused.end(Signal::KILL).await?.stdout.is_empty());
    ensure!(site.read().await? == "once");
    let revision = site.writes(&a, "later").await?;
    let b = Writer::next(shell, "b").await?;
    for writer in [&a, &b] {
        let answer = succeeds(&mut with_intent(writer, "once").await?).await?;
        assert_eq!(
            answer.json()?,
            json!({"revision": revision - 1, "replayed": true})
        );
    }
    // B's replay has raised the fence.
    is_superseded(&run(&mut with_intent(&a, "once").await?).await?)?;
    run(&mut with_intent(&b, "other").await?)
        .await?
        .exits(1, &["INTENT_REUSED"])?;
    ensure!(site.read().await? == "later");
    ensure!(site.writes(&b, "last").await? == revision + 1);
    Ok(())
}

pub(crate) async fn only_a_flag_replaces_the_cluster(site: &impl Site) -> Result<()> {
    let (mut old, mut new) = tokio::try_join!(Shell::with_nodes(1), Shell::with_nodes(1))?;
    let (b, a) = (
        Writer::next(&new, "b").await?,
        Writer::next(&old, "a").await?,
    );
    let is_refused = async |writer| {
        for mut command in [site.write(writer, "foreign").await?, site.advance(writer)?] {
            run(&mut command)
                .await?
                .exits(1, &["WRONG_CLUSTER", "--replace-cluster"])?;
        }
        ensure!(site.read().await? == "old");
        Ok(())
    };
    site.writes(&a, "old").await?;
    is_refused(&b).await?;
    succeeds(site.advance(&b)?.arg("--replace-cluster")).await?;
    is_refused(&a).await?;
    ensure!(site.writes(&b, "new").await? == 2);
    old.cluster.unharmed().and(new.cluster.unharmed())
}

pub(crate) async fn awkward_scopes_get_distinct_fences(
    shell: &Shell,
    site: &impl Site,
) -> Result<()> {
    let long = ["a", "b"].map(|end| "x".repeat(511) + end);
    let short = "a|A|a/b|a b|a-b|a..b|..|../a|a.lock|guard|--force|@{*~^:?[\\\"|\u{e9}|e\u{301}";
    for scope in short.split('|').chain(long.iter().map(String::as_str)) {
        let check = async {
            let a = Writer::take(shell, "a", scope, "10m").await?;
            let b = Writer::take(shell, "b", scope, "10m").await?;
            // If this scope shared its fence with an earlier scope, the fence would have a revision
            // already.
            let flags = ["--scope", scope, "--expected-revision", "0"];
            succeeds(site.write(&b, "text").await?.args(flags)).await?;
            is_superseded(&run(&mut site.advance(&a)?).await?)
        };
        check
            .await
            .with_context(|| format!("the scope {scope:?}"))?;
    }
    Ok(())
}

/// Returns unusable forms of a stored fence, each with the cause that the error must name.
pub(crate) fn damaged(good: &str, other_scope: &'static str) -> [(String, &'static str); 3] {
    [
        (good[..good.len() - 1].to_owned(), "EOF"),
        (good.replace(r#""format":3"#, r#""format":99"#), "format 99"),
        (
            good.replace(r#""scope":""#, r#""scope":"other/"#),
            other_scope,
        ),
    ]
}
