//! One short log, in each of its forms.

use epoch_fuzz::history::{head, signed_archive, stored};
use epoch_fuzz::world::key;
use epochd_history::{Appender, NoteKey};
use serde_json::json;

use super::{Sample, sample};

pub(super) fn all() -> Vec<Sample> {
    let grant = json!({
        "scope": "a/b", "epoch": 2_049, "holder": "h", "principal": "p", "metadata": "m",
        "position": {"group": 0, "term": 1, "leader": 2, "index": 3, "offset": 0}
    });
    let backup = json!({"origin": "o", "size": 1, "root": "r", "time_ms": 0});
    let mut appender = Appender::default();
    let lines = [
        json!({"begun": {"time_ms": 1, "backup": backup}}),
        json!({"granted": {"time_ms": 2, "grant": grant}}),
        json!({"ended": {"time_ms": 3, "grant": grant, "cause": "ttl", "by": ""}}),
    ];
    let lines = lines.map(|json| {
        let entry = serde::Deserialize::deserialize(&json).unwrap();
        appender.push(&entry);
        serde_json::to_string(&entry).unwrap() + "\n"
    });
    let entries = lines.concat();
    let blocks = appender.finish().1;
    let block = blocks[0].part(&(1..3)).encode();
    let data = tempfile::tempdir().unwrap();
    let (history, path) = stored(data.path());
    history.append(blocks);
    history.flush();
    let segment = std::fs::read(path).unwrap();
    let note = |nodes| head(entries.as_bytes(), nodes).checkpoint;
    let witness = NoteKey::of_node("w", key(5).verifying_key());
    vec![
        sample(
            "history_archive",
            "valid-text",
            signed_archive(entries.as_bytes()),
        ),
        sample("history_archive", "valid-entries", format!("!{entries}")),
        sample(
            "history_archive",
            "refused-holders",
            format!("!{}{1}{1}", lines[0], lines[1]),
        ),
        sample("history_note", "valid-majority", note(&[1, 3])),
        sample("history_note", "valid-key", witness.to_string()),
        sample("history_note", "refused-twice", note(&[1, 1])),
        sample("history_block", "valid-part", &block),
        sample("history_block", "refused-cut", &block[..50]),
        sample("history_segment", "valid-file", &segment),
        sample(
            "history_segment",
            "refused-cut",
            &segment[..segment.len() - 1],
        ),
    ]
}
