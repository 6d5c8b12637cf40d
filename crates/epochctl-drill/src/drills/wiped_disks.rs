//! Two nodes lose their disks, one right after the other. The code of
//! `epochctl cluster form --replace` replaces each node at the same addresses, although the command
//! is interrupted again and again.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use epoch_client::v1;
use epochctl_forming::{Event, Goal, KeyStore, form};
use epochd_enrolment::BundleTimes;
use futures::future::try_join;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::maintenance::transfer_to;
use crate::launcher::wait;
use crate::own::OwnCluster;
use crate::run::Run;

/// A limit on the number of changes. It is far higher than one replacement needs.
const CHANGES_MAX: usize = 20;
/// How many times two concurrent runs of the command are interrupted at a random moment.
const RANDOM_CUTS: usize = 8;
/// The longest time before an interruption. It is about the length of one step of the command, so
/// that the interruptions hit different steps.
const CUT_AFTER_MS_MAX: u64 = 300;

pub(super) async fn run(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let [leader, follower, _] = own.roles(&mut run.random).await?;
    let command = FormCommand::of(run, own)?;

    wipe(run, own, leader).await?;
    let replaced = command.cut_after_each_change().await;
    run.log.expect(
        "a replacement that is interrupted after each change finishes",
        replaced,
    )?;
    let first = adopt_successor(run, own, leader).await?;

    wipe(run, own, follower).await?;
    let replaced = command.run_twice_with_random_cuts(&mut run.random).await;
    run.log.expect(
        "two replacements at once finish after random interruptions",
        replaced,
    )?;
    let second = adopt_successor(run, own, follower).await?;

    run.log
        .expect("another run changes nothing", command.check_idle().await)?;
    for node in [first, second] {
        run.log.expect(
            format!("node {node} can lead"),
            transfer_to(run.client(), node).await,
        )?;
        run.expect_grants("it grants").await?;
    }
    Ok(())
}

/// Restarts a node with its usual settings, on an empty folder.
async fn wipe(run: &Run, own: &mut OwnCluster, node: u64) -> Result<()> {
    run.log.fault(format!(
        "node {node} is killed, and starts with an empty disk"
    ));
    own.kill(node)?;
    std::fs::remove_dir_all(own.folder(node))?;
    std::fs::create_dir(own.folder(node))?;
    own.start_node(node)?;
    own.expect_leader_besides(node).await?;
    run.expect_grants("grants go on").await
}

/// Checks the node that runs at the addresses of `old`, and returns its id.
async fn adopt_successor(run: &Run, own: &mut OwnCluster, old: u64) -> Result<u64> {
    let new = wait::until("the new node answers", async || own.status(old).await)
        .await?
        .node;
    own.renumber(old, new)?;
    own.observe()?;
    let is_whole = async {
        ensure!(new > old, "the empty disk got the id {new}");
        let nodes: BTreeSet<_> = own.ids().into_iter().collect();
        let members = run.client().members().await?.members;
        let votes = |member: &v1::Member| member.role != "learner" && nodes.contains(&member.id);
        ensure!(
            members.len() == nodes.len() && members.iter().all(votes),
            "the members are {members:?}"
        );
        let keys = run
            .client()
            .keys(v1::KeysRequest { current: true })
            .await?
            .keys;
        let mut owners: Vec<_> = keys.iter().map(|key| key.node).collect();
        owners.sort_unstable();
        ensure!(
            owners.iter().eq(&nodes),
            "the keys are of the nodes {owners:?}"
        );
        Ok(())
    };
    let what = format!(
        "node {new} votes in the place of node {old}, and only the voters have a key, one each"
    );
    run.log.expect(what, is_whole.await)?;
    own.recover(format!("node {old} is replaced")).await?;
    Ok(new)
}

/// Runs the code of `epochctl cluster form --replace` for all nodes. A run keeps nothing in memory
/// for the next run, so dropping its future is equivalent to killing the command.
struct FormCommand {
    store: KeyStore,
    goal: Goal,
}

impl FormCommand {
    fn of(run: &Run, own: &OwnCluster) -> Result<Self> {
        let listed = |id| Ok(own.addresses(id)?.join(",").parse()?);
        let goal = Goal {
            nodes: own.ids().into_iter().map(listed).collect::<Result<_>>()?,
            may_replace: true,
            workers: Vec::new(),
            names: Vec::new(),
            new_cas: Vec::new(),
            clients_have_ca: false,
            is_scheduled: false,
            operator: "ops".parse()?,
            times: BundleTimes::default(),
            client: run.access.options.clone(),
            wait: wait::BOUND,
        };
        let store = KeyStore::Folder(own.path().to_owned());
        Ok(Self { store, goal })
    }

    /// Runs the command until it has made its first change. Returns whether it made a change.
    async fn change_once(&self) -> Result<bool> {
        let changed = Notify::new();
        let report = |event| {
            if matches!(event, Event::Changed(_)) {
                changed.notify_one();
            }
        };
        tokio::select! {
            biased;
            () = changed.notified() => Ok(true),
            formed = form(&self.store, &self.goal, &report) => Ok(formed.map(|_formed| false)?),
        }
    }

    async fn cut_after_each_change(&self) -> Result<()> {
        ensure!(self.change_once().await?, "it found nothing to do");
        for _ in 1..CHANGES_MAX {
            if !self.change_once().await? {
                return Ok(());
            }
        }
        bail!("it is unfinished after {CHANGES_MAX} changes")
    }

    async fn run_twice_with_random_cuts(&self, random: &mut fastrand::Rng) -> Result<()> {
        let one = || form(&self.store, &self.goal, &drop);
        let both = || try_join(one(), one());
        for _ in 0..RANDOM_CUTS {
            let cut_after = Duration::from_millis(random.u64(..=CUT_AFTER_MS_MAX));
            if let Ok(ended) = timeout(cut_after, both()).await {
                ended?;
            }
        }
        both().await?;
        Ok(())
    }

    async fn check_idle(&self) -> Result<()> {
        ensure!(!self.change_once().await?, "it made a change");
        Ok(())
    }
}
