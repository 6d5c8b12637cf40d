//! In these drills, a node's wall clock is wrong.

use anyhow::{Context as _, Result, ensure};
use epoch_client::v1::Clock;

use crate::launcher::wait;
use crate::own::OwnCluster;
use crate::run::Run;

const HOUR_MS: i64 = 3_600_000;

/// Waits until a node's report of its clock satisfies `is_right`.
async fn clock_is(own: &OwnCluster, id: u64, is_right: fn(&Clock) -> bool) -> Result<()> {
    let probe = async || {
        let clock = own.status(id).await?.clock.context("no report")?;
        ensure!(is_right(&clock), "node {id} reports {clock:?}");
        Ok(())
    };
    wait::until("the node reports its clock so", probe).await
}

pub(super) async fn jump(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let slight = run.random.i64(2_000..=HOUR_MS) * if run.random.bool() { 1 } else { -1 };
    for (skew_ms, whither) in [
        (10 * 365 * 24 * HOUR_MS, "ten years ahead".to_owned()),
        (
            -i64::try_from(epoch_os::clock::unix_ms())?,
            "back to 1970".to_owned(),
        ),
        (slight, format!("by {} s", slight / 1_000)),
    ] {
        let [wrong, ..] = own.roles(&mut run.random).await?;
        run.log
            .fault(format!("the clock of leader {wrong} jumps {whither}"));
        own.bend(wrong, skew_ms)?;
        own.expect_leader_besides(wrong).await?;
        run.log
            .fault(format!("node {wrong} restarts with that clock"));
        own.kill(wrong)?;
        own.start_all().await?;
        let is_off = |clock: &Clock| clock.standing == "off" && !clock.knows_time && !clock.guards;
        let reported = clock_is(own, wrong, is_off).await;
        run.log.expect(
            format!("node {wrong} reports that its clock is off"),
            reported,
        )?;
        run.expect_grants("the other nodes grant").await?;
        own.expect_leader_besides(wrong).await?;
        own.bend(wrong, 0)?;
        let sound = async {
            for id in own.ids() {
                clock_is(own, id, |clock| {
                    clock.guards && clock.ahead_ms == 0 && !clock.poisoned
                })
                .await?;
            }
            Ok(())
        };
        run.log.expect(
            "the cluster's time is right, and the clock guard is active",
            sound.await,
        )?;
        own.recover(format!("the clock of node {wrong} is right"))
            .await?;
    }
    Ok(())
}
