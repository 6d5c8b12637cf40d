//! `epochd restore`: begins a new incarnation of a cluster from a backup.
//!
//! Architecture invariant: the root key's file records an incarnation before anything else of that
//! incarnation is written. So no incarnation is begun twice, and each is higher than all earlier
//! ones.

mod access;
mod operator;
mod root;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use epoch_core::epoch_time::{floor_at, ms_of};
use epoch_core::{Epoch, FirstTerms, Incarnation, NodeId, Pin, RootKey};
use epochd_consensus::offline::{voters_of, write_restored_folder};
use epochd_consensus::{Addresses, clock};
use epochd_enrolment::secrets::random;
use epochd_history::Block;
use epochd_machine::{AHEAD_MS_MAX, NewIncarnation, State};
use epochd_net::tls::PeerCa;
use epochd_node::HistorySettings;
use epochd_store::RealFs;
use epochd_store::history::History;
use epochd_store::snapshot::Backup;

use self::operator::OperatorArgs;
use self::root::RootArgs;
use crate::offline::created::CreatedFolders;
use crate::offline::first_trust::first_trust;
use crate::offline::folders::{self, NewFolders};

/// The command line of `epochd restore`.
#[derive(Debug, Clone, Args)]
pub struct RestoreArgs {
    /// The backup. `-` reads it from standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    root: RootArgs,
    /// Write the nodes' folders here, as node1, node2 and so on.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// One node with its addresses: ID=CLIENT,PEER,ADMIN, each host:port. Once for each node. The
    /// default is the backup's voters.
    #[arg(long, value_name = "ID=CLIENT,PEER,ADMIN", value_parser = folders::parse_node)]
    node: Vec<(NodeId, Addresses)>,
    #[command(flatten)]
    ca: PeerCa,
    #[command(flatten)]
    operator: OperatorArgs,
    /// Also create certificates to try out client TLS.
    #[arg(long)]
    dev_certs: bool,
    /// The latest incarnation, if another copy of the root key began it. The new one will be
    /// higher.
    #[arg(long, value_name = "INCARNATION")]
    after: Option<Incarnation>,
    /// Restore although this machine's clock is behind the backup's time. Give the highest epoch
    /// that is known to have been granted. Its time may be at most an hour ahead of the backup's
    /// time and of the clock.
    #[arg(long, value_name = "EPOCH")]
    min_epoch: Option<Epoch>,
}

/// Runs `epochd restore`.
///
/// # Errors
/// Fails if the backup is damaged or belongs to a different cluster than the root key, if the clock
/// is behind, or if a folder is in use or cannot be written.
pub fn run(args: &RestoreArgs) -> anyhow::Result<CreatedFolders> {
    let Backup { state, meta, .. } = Backup::named(&args.file).with_context(|| {
        let file = args.file.display();
        format!("nothing was restored: the backup {file} is damaged or unreadable")
    })?;
    let nodes = if args.node.is_empty() {
        voters_of(&meta).context("the backup's members do not decode: give each --node")?
    } else {
        folders::by_id(&args.node)?
    };
    let folders = NewFolders::plan(&args.out, &nodes)?;
    let before = state
        .bundle()
        .context("the backup is of a cluster that never served: make a new one with epochd init")?
        .bundle()
        .terms();
    let root = args.root.key_for(&state, before)?;
    let operator = args.operator.plan(&state, &args.out)?;
    let wall_ms = clock::wall_ms();
    let now_ms = now_ms(&state, wall_ms, args.min_epoch)?;
    let known_ms = [wall_ms, state.now_ms(), incarnation_ms(root.incarnation())];
    check_not_ahead(args, known_ms.into_iter().max().unwrap_or(wall_ms))?;
    let earlier = [root.incarnation(), before.incarnation];
    let incarnation = next_incarnation(wall_ms, earlier.into_iter().chain(args.after))?;
    let root = root.for_new_incarnation(incarnation)?;
    args.root.store(&root)?;

    folders.write_certificates(before.cluster, &args.ca, args.dev_certs)?;
    let terms = FirstTerms {
        issued_at_s: wall_ms / 1_000,
        lifetime_s: before.lifetime_s,
        max_age_s: before.max_age_s,
    };
    let trust = first_trust(&root, terms, &folders.paths)?;
    let begun_ms = incarnation_ms(incarnation);
    let start = NewIncarnation {
        bundle: Arc::new(trust.bundle.clone()),
        // The new time must also be later than the start of every earlier incarnation that is known
        // here.
        now_ms: now_ms.max(begun_ms),
        // Start the log at an index that is at least the time in milliseconds. That is above every
        // index of the earlier incarnations, because they all wrote less than one entry per
        // millisecond.
        index: meta.index.saturating_add(1).max(begun_ms),
    };
    let (mut restored, logged) = state.restored(&start)?;
    let mut advice = advice_on_keys(args, &state, &root, &before.pin());
    if let Some(operator) = &operator {
        advice.extend(operator.add(&mut restored, start.index)?);
    }
    advice.extend(access::report(&restored, wall_ms, operator.is_some()));
    let folders = folders.write_bootstrap_files(&trust, |folder, bootstrap| {
        write_restored_folder(folder, &bootstrap.for_consensus(), &restored, start.index)?;
        write_history(folder, incarnation, &logged)
    })?;
    Ok(CreatedFolders { folders, advice })
}

/// Returns advice for the operator that says what was restored, and which keys must be stored.
fn advice_on_keys(args: &RestoreArgs, state: &State, root: &RootKey, before: &Pin) -> Vec<String> {
    let incarnation = root.incarnation();
    let as_of =
        humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(state.now_ms()));
    let peer_ca = match args.ca.new_key_file(&args.out) {
        Some(key) => format!(
            "These nodes have a new peer CA. Its key is {}: keep it off the nodes.",
            key.display()
        ),
        // A restore gives out node ids again that the backup does not know to be removed.
        None => "These nodes accept every certificate that the given peer CA has issued for this \
                 cluster, also those of nodes that were removed after the backup. Unless that CA \
                 is new, delete the folders, and restore without --peer-ca-cert and --peer-ca-key."
            .to_owned(),
    };
    let restored = format!(
        "Restored the state as of {as_of} as incarnation {incarnation}. All earlier sessions and \
         grants are void.\n{}",
        args.root.advice(root, before)
    );
    vec![restored, peer_ca]
}

fn write_history(folder: &Path, incarnation: Incarnation, blocks: &[Block]) -> anyhow::Result<()> {
    let bounds = HistorySettings::default().bounds;
    let history = History::new(RealFs::shared(), folder, incarnation, bounds);
    history.append(blocks.to_vec());
    history.flush();
    history
        .report()
        .failure
        .map_or(Ok(()), |why| Err(anyhow!(why)))
}

/// Refuses flags that would set the cluster's time so far ahead that it grants nothing
/// (`CLOCK_POISONED`). That could not be undone: the cluster's time never goes back, and the root
/// key's file would record the incarnation, so that every later one must be higher.
fn check_not_ahead(args: &RestoreArgs, known_ms: u64) -> anyhow::Result<()> {
    let limit_ms = known_ms.saturating_add(AHEAD_MS_MAX);
    let times = [
        (
            "--min-epoch",
            args.min_epoch.map(|epoch| ms_of(epoch.get())),
        ),
        ("--after", args.after.map(incarnation_ms)),
    ];
    for (flag, ms) in times {
        if let Some(ms) = ms.filter(|ms| *ms >= limit_ms) {
            let ahead = epoch_proto::duration::exact(Duration::from_secs((ms - known_ms) / 1_000));
            bail!(
                "nothing was restored: the time in {flag} is {ahead} ahead of this machine's clock and of the \
                 backup, and a cluster grants nothing while its time is over an hour ahead. Check the value \
                 and the clock. The highest epoch that can be given now is {}",
                floor_at(limit_ms).saturating_sub(1)
            );
        }
    }
    Ok(())
}

/// The lowest replicated time of the new incarnation.
fn now_ms(state: &State, wall_ms: u64, min_epoch: Option<Epoch>) -> anyhow::Result<u64> {
    match min_epoch {
        Some(epoch) => Ok(wall_ms.max(ms_of(epoch.get()).saturating_add(1))),
        None if wall_ms >= state.now_ms() => Ok(wall_ms),
        None => Err(anyhow!(
            "this machine's clock is {} behind the backup's time: correct it. If the cluster's time \
             was ahead, give --min-epoch with the highest epoch that was ever granted",
            epoch_proto::duration::exact(Duration::from_millis(state.now_ms() - wall_ms))
        )),
    }
}

/// Returns an incarnation that begins at `wall_ms` or later, and is higher than all `others`.
fn next_incarnation(
    wall_ms: u64,
    others: impl Iterator<Item = Incarnation>,
) -> anyhow::Result<Incarnation> {
    let after = others.map(|other| incarnation_ms(other).saturating_add(1));
    let ms = after.fold(wall_ms, u64::max);
    let id = uuid::Builder::from_unix_timestamp_millis(ms, &random()?).into_uuid();
    Ok(Incarnation(id))
}

/// The time in an incarnation's id.
fn incarnation_ms(incarnation: Incarnation) -> u64 {
    // The time is the first 48 bits of a UUIDv7.
    let (ms, _) = incarnation.0.as_u64_pair();
    ms >> 16
}
