//! `prune` and `retention`, which work alike for git and objects.

use anyhow::Result;
use epoch_tests::command_line::run;
use epoch_tests::eventually;
use epoch_tests::shell::Shell;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::process::Command;

use super::{SCOPE, Site, Writer, succeeds};

pub(crate) const PRUNE: &str = "prune --prefix job --after 1s";

pub(crate) const FIRST_REQUESTS: [FirstRequest; 2] = [FirstRequest::Write, FirstRequest::Barrier];

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum FirstRequest {
    Write,
    Barrier,
}

pub(crate) trait PrunedSite: Site {
    /// An operator's command, which prints JSON.
    fn operate(&self, shell: &Shell, args: &str) -> Result<Command>;

    async fn report(&self, shell: &Shell, args: &str) -> Result<Value> {
        succeeds(&mut self.operate(shell, args)?).await?.json()
    }

    /// Frees [`SCOPE`], and waits until a prune would remove its fence.
    async fn becomes_idle(&self, shell: &Shell) -> Result<()> {
        shell.json(format!("revoke {SCOPE}")).await?;
        eventually!(self.report(shell, PRUNE).await?["forgotten"] == json!([SCOPE]));
        Ok(())
    }
}

/// The first holder reads the store and finds neither a fence nor a floor. It is then paused, while
/// another holder takes over and the scope is pruned.
pub(crate) async fn a_paused_first_writer_is_refused<S: PrunedSite>(
    shell: &Shell,
    site: &S,
    first: FirstRequest,
) -> Result<()> {
    let a = Writer::next(shell, "a").await?;
    let request = match first {
        FirstRequest::Barrier => site.advance(&a)?,
        FirstRequest::Write => site.write(&a, "paused").await?,
    };
    let paused = site.pause(request, S::FENCE_READ).await?;
    let b = Writer::next(shell, "b").await?;
    succeeds(&mut site.advance(&b)?).await?;
    let prune = format!("{PRUNE} --yes");
    assert_eq!(
        site.report(shell, &prune).await?["kept"],
        json!({"held": 1})
    );
    site.becomes_idle(shell).await?;
    assert_eq!(
        site.report(shell, &prune).await?["forgotten"],
        json!([SCOPE])
    );
    let retention = site.report(shell, "retention").await?;
    assert_eq!(retention["floors"][0]["height"]["epoch"], b.epoch);

    let woken = paused.end(Signal::CONT).await?;
    // Only a write must be refused. A barrier changes no data, so it may succeed.
    if first == FirstRequest::Write {
        woken.exits(4, &["floor"])?;
    }
    for late in [&a, &b] {
        let output = run(&mut site.write(late, "late").await?).await?;
        output.exits(4, &["EPOCH_SUPERSEDED", "acquire the scope again"])?;
    }
    let next = Writer::next(shell, "b").await?;
    assert_eq!(site.writes(&next, "again").await?, 1);
    Ok(())
}

pub(crate) async fn an_intent_ends_at_the_stored_age(
    shell: &Shell,
    site: &impl PrunedSite,
) -> Result<()> {
    let a = Writer::next(shell, "a").await?;
    let replays = async || {
        let mut write = site.write(&a, "monthly").await?;
        let output = succeeds(write.args(["--intent", "mail"])).await?;
        anyhow::Ok(output.json()?["replayed"] == true)
    };
    assert_eq!([replays().await?, replays().await?], [false, true]);
    run(&mut site.operate(shell, "retention --intent-age 10ms")?)
        .await?
        .exits(2, &["at least 1s"])?;
    site.report(shell, "retention --intent-age 1s").await?;
    eventually!(!replays().await?);
    site.report(shell, "retention --intent-age 30d").await?;
    assert!(replays().await?);

    shell.json(format!("revoke {SCOPE}")).await?;
    let trim = async || site.report(shell, "prune --intents-only --yes").await;
    assert_eq!(trim().await?["trimmed"], 0);
    site.report(shell, "retention --intent-age 1s").await?;
    eventually!(trim().await?["trimmed"] == 1);
    assert_eq!(trim().await?["trimmed"], 0);
    assert_eq!(site.writes(&a, "trimmed").await?, 3);
    Ok(())
}
