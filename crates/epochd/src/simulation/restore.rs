//! Restores a backup with the real command, which works on the real disk.

use std::fs;
use std::path::Path;

use clap::Parser;
use epoch_store::SimFs;
use epoch_store::snapshot::Backup;

use super::cluster::{NodeMachine, root_key};
use crate::offline::restore::{self, RestoreArgs};
use crate::seed::Seed;

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    args: RestoreArgs,
}

pub(super) fn newest_snapshot(disk: &SimFs) -> Vec<u8> {
    let is_snapshot = |file: &Path| file.parent().is_some_and(|it| it.ends_with("snapshots"));
    let newest = disk.files().into_iter().filter(|it| is_snapshot(it)).max();
    disk.read(&newest.expect("no snapshot")).unwrap()
}

/// The log index of a backup, and the machines of a new incarnation from it.
pub(super) fn restore(bytes: Vec<u8>) -> (u64, Vec<(Seed, NodeMachine)>) {
    let folder = tempfile::tempdir().unwrap();
    let [backup, root, out] = ["backup", "root", "out"].map(|name| folder.path().join(name));
    fs::write(&backup, bytes).unwrap();
    let index = Backup::named(&backup).unwrap().meta.index;
    fs::write(&root, root_key().to_json().unwrap()).unwrap();
    let flag = Path::new;
    let words = [
        flag(""),
        &backup,
        flag("--root-key"),
        &root,
        flag("--out"),
        &out,
    ];
    let created = restore::run(&CommandLine::parse_from(words).args).unwrap();
    let machine = |folder: &Path| {
        let seed = Seed::read(folder).unwrap();
        (seed.clone(), NodeMachine::from_folder(seed, folder))
    };
    (
        index,
        created.folders.iter().map(|it| machine(it)).collect(),
    )
}
