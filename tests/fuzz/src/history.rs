//! The history of grants: archives, notes, blocks and segment files.

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use epoch_core::TextKind;
use epochd_history::{
    ARCHIVE_FORMAT, Block, Checkpoint, Edge, Hash, Head, Leaf, Note, NoteKey, Query, Scopes,
    append_line, audit, origin,
};
use epochd_store::RealFs;
use epochd_store::history::{Bounds, History};

use crate::world::{ROOT, bundle, cluster, incarnation, key, pin, signed_by};

/// Builds the tree head for `entries`, which has one entry on each line, and signs it as `nodes`.
#[must_use]
pub fn head(entries: &[u8], nodes: &[u8]) -> Head {
    let mut edge = Edge::default();
    for line in entries.split(|byte| *byte == b'\n') {
        drop(append_line(&mut edge, line));
    }
    let origin = origin(cluster(), incarnation());
    let size = edge.size();
    let root = edge.root();
    let checkpoint = Checkpoint { origin, size, root };
    let lines: String = nodes
        .iter()
        .copied()
        .map(key)
        .filter_map(|key| {
            let signature = key.sign_bytes(checkpoint.to_string().as_bytes());
            checkpoint.signature_line(key.verifying_key(), &signature)
        })
        .collect();
    Head {
        format: ARCHIVE_FORMAT.to_owned(),
        first: 0,
        edge: Vec::new(),
        bundles: signed_by(TextKind::Bundle, &[ROOT], &bundle().to_json())
            .into_iter()
            .collect(),
        checkpoint: format!("{checkpoint}\n{lines}"),
        witnessed: Vec::new(),
        origin: checkpoint.origin,
    }
}

/// Builds an archive from `entries`, which has one entry on each line. A majority of the nodes
/// signs it.
#[must_use]
pub fn signed_archive(entries: &[u8]) -> Vec<u8> {
    let head = serde_json::to_vec(&head(entries, &[1, 2])).expect("JSON");
    [&head, entries].join(&b'\n')
}

/// Audits an archive. An input that starts with `!` has only the entries, and is signed first. A
/// valid archive must be consistent with itself.
pub(crate) fn archive(input: &[u8]) -> bool {
    let signed = input.strip_prefix(b"!").map(signed_archive);
    let archive = signed.as_deref().unwrap_or(input);
    let passes =
        |archives: &[&[u8]]| audit(&pin().into(), archives, |archive| Ok(*archive)).is_ok();
    let is_valid = passes(&[archive]);
    assert!(!is_valid || passes(&[archive, archive]));
    is_valid
}

/// Parses a signed checkpoint, or a witness's key.
pub(crate) fn note(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    if let Some(key) = NoteKey::of_witness(&text) {
        assert_eq!(NoteKey::of_witness(&key.to_string()), Some(key));
        return true;
    }
    Note::parse(&text).is_some_and(|note| {
        let node = NoteKey::of_node(&note.checkpoint.origin, key(1).verifying_key());
        assert_eq!(note.cosigned_s(&node), None);
        note.check_majority(&bundle()).is_ok()
    })
}

/// Decodes a block, as from a peer or the disk. Each entry must give the same leaf after a round
/// trip through JSON.
pub(crate) fn block(input: &[u8]) -> bool {
    let Some(block) = Block::decode(input) else {
        return false;
    };
    assert_eq!(block.encode(), input);
    let second = block.numbers().start + 1;
    let end = block.numbers().end;
    assert_eq!(block.part(&(second..end)).edge_at(end), block.edge_at(end));
    for (_, entry) in block.leaves() {
        let line = serde_json::to_vec(&entry).expect("JSON");
        let mut encoded = Vec::new();
        append_line(&mut Edge::default(), &line)
            .expect("an entry")
            .encode(&mut encoded);
        assert_eq!(Leaf::decode(&encoded), Some(entry));
    }
    block.leaves().count() == block.encoded_leaves().count()
}

/// The history in a data folder, and the path of its first segment.
#[must_use]
pub fn stored(data: &Path) -> (History, PathBuf) {
    let bounds = Bounds {
        age_ms: 60_000,
        bytes: 1 << 20,
    };
    let first = format!("{}/{}-{:020}", History::FOLDER, incarnation(), 0);
    (
        History::new(RealFs::shared(), data, incarnation(), bounds),
        data.join(first),
    )
}

/// Reads the input as the first segment's file. The checksum of the file's index is corrected
/// first, because a fuzzer cannot guess it.
pub(crate) fn segment(input: &[u8]) -> bool {
    let mut file = input.to_vec();
    if let Some((head, rest)) = file.split_first_chunk_mut::<16>()
        && let [_, _, length, checksum] = head.as_chunks_mut().0
        && let Some(index) = rest.get(..u32::from_be_bytes(*length) as usize)
    {
        *checksum = crc32c::crc32c(index).to_be_bytes();
    }
    let data = tempfile::tempdir().expect("a folder");
    let (history, path) = stored(data.path());
    fs::create_dir(data.path().join(History::FOLDER)).expect("a folder");
    fs::write(path, file).expect("a file");
    let state = Edge::new(64, vec![Hash([0; 32])]).expect("an edge");
    history.append(vec![Block::new(state)]);
    let all = Query {
        scopes: Scopes::Prefix("a/".into()),
        holder: None,
        epoch: None,
        period_ms: 0..=u64::MAX,
    };
    let read = history.read(|view| {
        view.search(&all, u64::MAX, |_| ControlFlow::Continue(()))?;
        view.scrub(0)?;
        view.consistency(1, 3)?;
        view.block(0)
    });
    history.tend(Some(crate::world::NOW_MS), false);
    read.expect("damage is a gap, not an error").is_some()
}
