//! Beginning a new life of a cluster from a backup, and making a backup of a folder whose node does not
//! run.
//!
//! Architecture invariant: the root key's file remembers an incarnation before anything of it is given
//! away, so that none is begun twice and each is above all before.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use aws_lc_rs::rand;
use clap::Args;
use epoch_core::{
    Epoch, FirstTerms, Incarnation, NodeId, Pin, ROOT_KEY_BYTES_MAX, RootKey, SignedBundle,
};
use epoch_machine::{AHEAD_MS_MAX, NewLife, State};
use epoch_store::{RealFs, read_bounded, snapshot};
use uuid::Uuid;

use crate::addresses::Addresses;
use crate::clock;
use crate::first_trust::{self, FirstTrust};
use crate::init::{self, Folders, PeerCa};
use crate::inspect::{self, InspectArgs};
use crate::raft;
use crate::seed::Seed;
use crate::tls::CA_KEY_FILE;

/// The command line of `epochd restore`.
#[derive(Debug, Clone, Args)]
pub struct RestoreArgs {
    /// The backup.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The cluster's root key. The file is rewritten to record the new incarnation: keep it, and delete
    /// older copies.
    #[arg(long, value_name = "FILE")]
    pub root_key: PathBuf,
    /// Write the nodes' folders here, as node1, node2 and so on.
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    /// One node with its addresses: ID=CLIENT,PEER,ADMIN, each host:port. Once for each node; without
    /// any, those of the backup.
    #[arg(long, value_name = "ID=CLIENT,PEER,ADMIN", value_parser = init::parse_node)]
    pub node: Vec<(NodeId, Addresses)>,
    #[command(flatten)]
    #[expect(
        missing_docs,
        reason = "a doc comment here would become the command's help"
    )]
    pub ca: PeerCa,
    /// Make certificates for clients as well, to try TLS out.
    #[arg(long)]
    pub dev_certs: bool,
    /// The last incarnation that there was, where another copy of the root key has begun it: the new
    /// one will be above it.
    #[arg(long, value_name = "INCARNATION")]
    pub after: Option<Incarnation>,
    /// Restore though this machine's clock is behind the backup's time: this is the highest epoch that
    /// was ever given, as far as anybody knows. Its time may be at most an hour ahead of the backup's and
    /// of the clock.
    #[arg(long, value_name = "EPOCH")]
    pub min_epoch: Option<Epoch>,
}

/// What `epochd restore` made.
#[derive(Debug)]
pub struct Restored {
    /// The nodes' folders.
    pub folders: Vec<PathBuf>,
    /// The new life.
    pub incarnation: Incarnation,
    /// The time that the backup reaches to, since 1970.
    pub reaches: Duration,
    /// What resources pin: as before.
    pub pin: Pin,
    /// The key of the CA by which the nodes know each other, where a new one was made.
    pub peer_ca_key: Option<PathBuf>,
}

/// Runs `epochd restore`.
///
/// # Errors
/// The backup is damaged or of another cluster than the root key; the clock is behind; or a folder is
/// in use or cannot be written.
pub fn run(args: &RestoreArgs) -> anyhow::Result<Restored> {
    let (state, meta) = snapshot::load_backup(&RealFs, &args.file)
        .context("nothing was restored: the backup is not as it was written")?;
    let nodes = if args.node.is_empty() {
        raft::voters_of(&meta).context("the backup's members do not decode: give each --node")?
    } else {
        init::by_id(&args.node)?
    };
    let folders = Folders::begin(&args.out, &nodes)?;
    let before = state
        .bundle()
        .context("the backup is of a cluster that never served: make a new one with epochd init")?
        .bundle()
        .terms();
    let root = read_bounded(&RealFs, &args.root_key, ROOT_KEY_BYTES_MAX)
        .with_context(|| format!("{} cannot be read", args.root_key.display()))?;
    let root = RootKey::from_json(&root)?;
    let pin = root.pin();
    ensure!(
        (pin.cluster, &pin.root) == (before.cluster, &before.root),
        "{} is not the root key of the backup's cluster {}",
        args.root_key.display(),
        before.cluster
    );
    let wall_ms = clock::wall_ms();
    let now_ms = now_ms(&state, wall_ms, args.min_epoch)?;
    let known_ms = [wall_ms, state.now_ms(), incarnation_ms(root.incarnation())];
    check_not_ahead(args, known_ms.into_iter().max().unwrap_or(wall_ms))?;
    let last = [
        Some(root.incarnation()),
        args.after,
        Some(before.incarnation),
    ];
    let incarnation = next_incarnation(wall_ms, last.into_iter().flatten())?;
    let root = root.for_new_incarnation(incarnation)?;
    let life = |bundle: &SignedBundle| NewLife {
        bundle: Arc::new(bundle.clone()),
        // Also above the lives before, as far as is known here.
        now_ms: now_ms.max(incarnation_ms(incarnation)),
        // No position of an earlier life comes again: none had an entry every millisecond.
        index: meta
            .index
            .saturating_add(1)
            .max(incarnation_ms(incarnation)),
    };
    let terms = FirstTerms {
        issued_at_s: wall_ms / 1_000,
        lifetime_s: before.lifetime_s,
        max_age_s: before.max_age_s,
    };
    first_trust::write(&args.root_key, root.to_json()?.as_bytes())?;
    let folders = folders.write(before.cluster, &args.ca, args.dev_certs, |folders| {
        let bundle = first_trust::first_bundle(&root, terms, folders)?;
        let life = life(&bundle);
        let restored = state.restored(&life)?;
        let trust = FirstTrust {
            bundle,
            operator: None,
        };
        let fill = move |folder: &Path, seed: &Seed| {
            Ok(raft::begin_with(folder, seed, &restored, life.index)?)
        };
        Ok((trust, fill))
    })?;
    Ok(Restored {
        folders,
        incarnation,
        reaches: Duration::from_millis(state.now_ms()),
        pin,
        peer_ca_key: args
            .ca
            .peer_ca_cert
            .is_none()
            .then(|| args.out.join(CA_KEY_FILE)),
    })
}

/// Refuses flags that would set the cluster's time so far ahead that it grants nothing
/// (`CLOCK_POISONED`). That time never goes back, and the root key would remember the incarnation.
fn check_not_ahead(args: &RestoreArgs, known_ms: u64) -> anyhow::Result<()> {
    let limit_ms = known_ms.saturating_add(AHEAD_MS_MAX);
    let times = [
        ("--min-epoch", args.min_epoch.map(|epoch| epoch.get() >> 10)),
        ("--after", args.after.map(incarnation_ms)),
    ];
    for (flag, ms) in times {
        if let Some(ms) = ms.filter(|ms| *ms >= limit_ms) {
            let ahead = humantime::format_duration(Duration::from_secs((ms - known_ms) / 1_000));
            bail!(
                "nothing was restored: the time in {flag} is {ahead} ahead of this machine's clock and of the \
                 backup, and a cluster grants nothing while its time is over an hour ahead. Check the value \
                 and the clock. The highest epoch that can be given now is {}",
                (limit_ms << 10).saturating_sub(1)
            );
        }
    }
    Ok(())
}

/// The least replicated time of the new life.
fn now_ms(state: &State, wall_ms: u64, min_epoch: Option<Epoch>) -> anyhow::Result<u64> {
    match min_epoch {
        Some(epoch) => Ok(wall_ms.max((epoch.get() >> 10).saturating_add(1))),
        None if wall_ms >= state.now_ms() => Ok(wall_ms),
        None => Err(anyhow!(
            "this machine's clock is {} behind the backup's time: set it right. Where the cluster's time \
             was ahead, give --min-epoch with the highest epoch that was ever given",
            humantime::format_duration(Duration::from_millis(state.now_ms() - wall_ms))
        )),
    }
}

/// The incarnation of a life that begins at `wall_ms`, above all others.
fn next_incarnation(
    wall_ms: u64,
    others: impl Iterator<Item = Incarnation>,
) -> anyhow::Result<Incarnation> {
    let after = others.map(|other| incarnation_ms(other).saturating_add(1));
    let ms = after.fold(wall_ms, u64::max);
    let mut random = [0; 10];
    rand::fill(&mut random).context("the system gave no random bytes for an incarnation")?;
    let id = uuid::Builder::from_unix_timestamp_millis(ms, &random).into_uuid();
    Ok(Incarnation(id))
}

/// When it began, as it says itself.
fn incarnation_ms(incarnation: Incarnation) -> u64 {
    // The first 48 bits of a UUIDv7.
    let (ms, _) = Uuid::as_u64_pair(&incarnation.0);
    ms >> 16
}

impl Restored {
    /// What an operator has to know, a line each.
    #[must_use]
    pub fn to_know(&self, root_key: &Path) -> String {
        format!(
            "Restored the state as of {1} as incarnation {0}. All earlier sessions and grants are void.\n\
             {2} now records this incarnation. Unless this is a test, store it offline and delete older copies.\n\
             Resources keep their pin: {3}{4}",
            self.incarnation,
            humantime::format_rfc3339_millis(std::time::UNIX_EPOCH + self.reaches),
            root_key.display(),
            self.pin,
            self.peer_ca_key
                .as_ref()
                .map_or_else(String::new, |key| format!(
                    "\nThese nodes have a new peer CA. Its key is {}: keep it offline.",
                    key.display()
                ))
        )
    }
}

/// The command line of `epochd backup`.
#[derive(Debug, Clone, Args)]
pub struct BackupArgs {
    /// The node's data folder. The node must not be running.
    #[arg(long, env = "EPOCHD_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Write the backup here. A file that is there is never overwritten.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

/// Runs `epochd backup`; the time that it reaches to, since 1970.
///
/// # Errors
/// No state can be made of what is in the folder, or the file cannot be written.
pub fn backup(args: &BackupArgs) -> anyhow::Result<Duration> {
    ensure!(
        !args.file.exists(),
        "{} exists already, and is never overwritten: choose another name",
        args.file.display()
    );
    let report = inspect::run(&InspectArgs {
        data_dir: args.data_dir.clone(),
        index: None,
        json: false,
    })?;
    let Some((state, meta)) = &report.newest else {
        return Err(anyhow!(
            "there is no state to be had from {}: see epochd inspect. The newest file in its snapshots \
             folder, if there is one, is a backup, too",
            args.data_dir.display()
        ));
    };
    let folder = match args.file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        Some(_) | None => Path::new("."),
    };
    let temporary = tempfile::tempdir_in(folder)
        .with_context(|| format!("{} cannot be written", folder.display()))?;
    let written = snapshot::write(&RealFs::shared(), temporary.path(), state, meta, &mut || {})?;
    std::fs::rename(&written.file.path, &args.file)
        .and_then(|()| std::fs::File::open(folder)?.sync_all())
        .with_context(|| format!("{} cannot be written", args.file.display()))?;
    Ok(Duration::from_millis(state.now_ms()))
}
