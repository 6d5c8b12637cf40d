//! Restores a backup with the real command, which works on the real disk.

use std::fs;
use std::path::Path;

use clap::Parser;
use epochd::offline::restore::{self, RestoreArgs};
use epochd_node::bootstrap::BootstrapFile;
use epochd_store::SimFs;
use epochd_store::snapshot::Backup;

use crate::cluster::{NodeMachine, root_key};

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    args: RestoreArgs,
}

pub(crate) fn newest_snapshot(disk: &SimFs) -> Vec<u8> {
    let is_snapshot = |file: &Path| {
        file.parent()
            .is_some_and(|folder| folder.ends_with("snapshots"))
    };
    let newest = disk
        .files()
        .into_iter()
        .filter(|file| is_snapshot(file))
        .max();
    disk.read(&newest.expect("no snapshot")).unwrap()
}

/// Restores a backup. Returns the backup's log index, and the machines of the new incarnation.
pub(crate) fn restore(bytes: Vec<u8>) -> (u64, Vec<(BootstrapFile, NodeMachine)>) {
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
        flag("--drop-tokens=none"),
    ];
    let created = restore::run(&CommandLine::parse_from(words).args).unwrap();
    let machine = |folder: &Path| {
        let bootstrap = BootstrapFile::read(folder).unwrap();
        (
            bootstrap.clone(),
            NodeMachine::from_folder(bootstrap, folder),
        )
    };
    (
        index,
        created
            .folders
            .iter()
            .map(|folder| machine(folder))
            .collect(),
    )
}
