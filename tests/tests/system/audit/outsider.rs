//! These tests use Go's `sumdb` packages as an independent implementation of the history's Merkle
//! tree and of signed notes.

use std::fs;

use anyhow::{Context as _, Result};
use epoch_tests::command_line::run;
use epochd_history::{Edge, Hash, Head, NoteKey, append_line, consistency_proof};
use tokio::process::Command;

use super::{SAMPLE, SAMPLE_PIN};

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/interop/verify_archive.go");

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (go): run scripts/test long"]
    async fn go_agrees_on_leaves_signatures_and_all_roots_and_proofs_of_an_archive() -> Result<()> {
        let archive = fs::read_to_string(SAMPLE)?;
        let head = Head::read(archive.as_bytes())?;
        let mut go = Command::new("go");
        go.env("GO111MODULE", "off");
        go.args(["run", PROGRAM, SAMPLE]);
        for it in head.verify(&SAMPLE_PIN.parse()?)?.bundle.keys() {
            go.arg(NoteKey::of_node(&head.origin, &it.key).to_string());
        }
        let ran = run(&mut go).await?;
        ran.exits(0, &["2 signatures"])?;

        let (mut theirs, mut edge, mut leaves) = (ran.stdout.lines(), Edge::default(), Vec::new());
        for line in archive.lines().skip(1) {
            let (before, mut leaf) = (edge.clone(), Vec::new());
            append_line(&mut edge, line.as_bytes())?.encode(&mut leaf);
            leaves.push((before, Hash::of_leaf(&leaf)));
            for old in leaves[1..].iter().map(|it| &it.0).chain([&edge]) {
                let leaf = |at| {
                    leaves
                        .get(usize::try_from(at)?)
                        .cloned()
                        .context("no such leaf")
                };
                let proof = consistency_proof(old, edge.size(), leaf)?;
                let proof = proof
                    .iter()
                    .map(Hash::to_string)
                    .collect::<Vec<_>>()
                    .join(" ");
                let ours = format!("{} {} {} [{proof}]", old.size(), edge.size(), edge.root());
                assert_eq!(theirs.next(), Some(&*ours));
            }
        }
        assert_eq!(theirs.next(), None);
        Ok(())
    }
}
