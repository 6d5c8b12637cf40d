//! The late writer: A is paused in the middle of a write, B takes over, and A wakes up.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::command_line::run;
use epoch_tests::setting::setting;
use epoch_tests::shell::Shell;
use rustix::process::Signal;

use self::Step::{Barrier, LateLands, LateRefused, SuccessorWrites};
use super::{SCOPE, Site, Writer, is_superseded, succeeds, wrapped};

#[derive(Debug, Clone, Copy)]
enum Step {
    Barrier,
    SuccessorWrites,
    LateRefused,
    /// A's late write takes effect, because the resource has not seen B's epoch yet.
    LateLands,
}

const ORDERS: [&[Step]; 4] = [
    &[Barrier, LateRefused, SuccessorWrites],
    &[SuccessorWrites, LateRefused],
    &[LateLands, SuccessorWrites],
    &[Barrier, SuccessorWrites, LateRefused],
];

pub(crate) fn is_long() -> Result<bool> {
    Ok(setting("EPOCHD_LONG", 0)? != 0)
}

/// Plays the story with A paused at each of `points`. A long run plays all of `ORDERS` at every
/// point. A short run plays one order for each point, beginning with `ORDERS[first]`. `flags` are
/// added to A's late write.
pub(crate) async fn play<S: Site>(
    shell: &Shell,
    site: &S,
    points: &[S::Point],
    flags: &[&str],
    first: usize,
) -> Result<()> {
    let count = if is_long()? { ORDERS.len() } else { 1 };
    for (index, &point) in (first..).zip(points) {
        for order in ORDERS.iter().cycle().skip(index).take(count) {
            let played = Box::pin(play_one(shell, site, point, flags, order)).await;
            played.with_context(|| format!("{point:?}, {flags:?}, {order:?}"))?;
        }
    }
    Ok(())
}

async fn play_one<S: Site>(
    shell: &Shell,
    site: &S,
    point: S::Point,
    flags: &[&str],
    order: &[Step],
) -> Result<()> {
    let a = Writer::next(shell, "a").await?;
    let [early, late, next] = ["early", "late", "next"].map(|it| format!("{it}-{}", a.epoch));
    let (mut revision, mut expected) = (site.writes(&a, &early).await?, &early);
    let mut write = site.write(&a, &late).await?;
    write.args(flags);
    let mut paused = Some(site.pause(write, point).await?);
    let mut wake = async || {
        paused
            .take()
            .context("A has ended")?
            .end(Signal::CONT)
            .await
    };
    let b = Writer::next(shell, "b").await?;
    for step in order {
        match step {
            Barrier => ensure!(succeeds(&mut site.advance(&b)?).await?.json()?["raised"] == true),
            SuccessorWrites => {
                ensure!(site.writes(&b, &next).await? == revision + 1);
                expected = &next;
            }
            LateRefused => is_superseded(&wake().await?)?,
            LateLands => {
                wake().await?.exits(0, &[])?;
                (revision, expected) = (revision + 1, &late);
            }
        }
        let found = site.read().await?;
        ensure!(found == *expected, "after {step:?}, it has {found}");
    }
    // A new write of A is refused too, as if A had been paused between two writes.
    is_superseded(&run(site.write(&a, &late).await?.args(flags)).await?)?;
    ensure!(site.read().await? == next);
    Ok(())
}

/// Plays the story without a revoke: A's lease expires during its pause, while B waits under
/// `epochctl run`.
pub(crate) async fn play_with_expiry<S: Site>(shell: &Shell, site: &S) -> Result<()> {
    let a = Writer::take(shell, "a", SCOPE, "2s").await?;
    succeeds(&mut site.advance(&a)?).await?;
    let paused = site
        .pause(site.write(&a, "late").await?, S::FENCE_READ)
        .await?;
    // `run` replaces A's certificate in the environment with B's.
    let b = shell.command(format!("run {SCOPE} --holder b --ttl 1m --wait 1m --"))?;
    succeeds(&mut wrapped(b, &site.write(&a, "next").await?)).await?;
    is_superseded(&paused.end(Signal::CONT).await?)?;
    ensure!(site.read().await? == "next");
    Ok(())
}
