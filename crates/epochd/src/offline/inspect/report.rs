//! The result of an inspection, as JSON and as tables.

use std::path::{Path, PathBuf};

use comfy_table::{Table, presets};
use epochd_consensus::offline::{describe_log_id, describe_vote};
use epochd_machine::{State, Unreadable};
use epochd_store::LogReport;
use epochd_store::snapshot::SnapshotMeta;
use serde::Serialize;

/// What a data folder contains.
#[derive(Debug, Default, Serialize)]
pub struct InspectReport {
    pub(super) node: Option<u64>,
    pub(super) cluster_id: Option<String>,
    pub(super) incarnation: Option<String>,
    pub(super) log: Option<LogSummary>,
    pub(super) snapshots: Vec<StoredState>,
    pub(super) checkpoint: Option<StoredState>,
    pub(super) state: Option<StateSummary>,
    /// The reported state itself, with the metadata that a snapshot of it would have.
    #[serde(skip)]
    pub(crate) newest: Option<(State, SnapshotMeta)>,
    /// Findings that are not damage.
    pub(super) notes: Vec<String>,
    /// Everything that is damaged or cannot be read.
    pub(super) damage: Vec<String>,
    /// Data of a newer version, which this one cannot read. That is not damage.
    #[serde(skip)]
    pub(super) unreadable: Option<Unreadable>,
}

#[derive(Debug, Serialize)]
pub(super) struct LogSummary {
    segments: Vec<SegmentSummary>,
    first_index: Option<u64>,
    last_index: Option<u64>,
    purged: Option<String>,
    vote: Option<String>,
    committed: Option<String>,
    synced_frame: Option<u64>,
    /// How many bytes remain of a write that a crash cut off. The next start discards them.
    torn_bytes: u64,
    incomplete_files: Vec<String>,
}

#[derive(Debug, Serialize)]
struct SegmentSummary {
    file: String,
    bytes: u64,
    frames: u64,
    first_frame: u64,
    last_frame: u64,
    first_index: Option<u64>,
    last_index: Option<u64>,
}

#[derive(Debug, Serialize)]
pub(super) struct StoredState {
    file: String,
    bytes: u64,
    #[serde(flatten)]
    summary: StateSummary,
}

/// A state in figures.
#[derive(Debug, Serialize)]
pub(super) struct StateSummary {
    index: u64,
    hash: String,
    now_ms: u64,
    sessions: usize,
    grants: usize,
    scope_rows: usize,
    spent_request_ids: usize,
    /// Signing keys, permissions, tokens, limits and audit records.
    rare_rows: usize,
}

impl StateSummary {
    pub(super) fn of(state: &State, index: u64) -> Self {
        let counts = state.counts();
        Self {
            index,
            hash: state.hash().to_string(),
            now_ms: state.now_ms(),
            sessions: counts.sessions,
            grants: counts.grants,
            scope_rows: counts.rows,
            spent_request_ids: counts.spent,
            rare_rows: counts.admin,
        }
    }
}

impl StoredState {
    pub(super) fn of(file: &Path, bytes: u64, state: &State, meta: &SnapshotMeta) -> Self {
        Self {
            file: file.display().to_string(),
            bytes,
            summary: StateSummary::of(state, meta.index),
        }
    }
}

impl InspectReport {
    /// Whether nothing is damaged.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.damage.is_empty()
    }

    /// Returns the value, or records the error as damage.
    pub(super) fn check<T>(&mut self, result: Result<T, impl Into<anyhow::Error>>) -> Option<T> {
        result.map_err(|error| self.damaged(&error.into())).ok()
    }

    pub(super) fn damaged(&mut self, error: &anyhow::Error) {
        match Unreadable::behind(error.as_ref()) {
            Some(unreadable) => self.unreadable = Some(unreadable),
            None => self.damage.push(format!("{error:#}")),
        }
    }

    /// The report as tables.
    #[must_use]
    pub fn tables(&self) -> String {
        let mut parts = vec![self.node_table().to_string()];
        if let Some(log) = &self.log {
            parts.push(log.table().to_string());
            parts.push(log.segments_table().to_string());
        }
        parts.push(self.states_table().to_string());
        parts.extend(self.notes.iter().map(|note| format!("note: {note}")));
        parts.extend(self.damage.iter().map(|what| format!("damage: {what}")));
        if self.is_sound() {
            parts.push("no damage".to_owned());
        }
        parts.join("\n")
    }

    fn node_table(&self) -> Table {
        let mut table = table(&["NODE", "CLUSTER", "INCARNATION"]);
        table.add_row([
            or_none(self.node.as_ref()),
            or_none(self.cluster_id.as_ref()),
            or_none(self.incarnation.as_ref()),
        ]);
        table
    }

    fn states_table(&self) -> Table {
        let mut table = table(&[
            "STATE", "INDEX", "HASH", "SESSIONS", "GRANTS", "ROWS", "BYTES",
        ]);
        let mut add = |name: &str, summary: &StateSummary, bytes: String| {
            table.add_row([
                name.to_owned(),
                summary.index.to_string(),
                summary.hash.clone(),
                summary.sessions.to_string(),
                summary.grants.to_string(),
                summary.scope_rows.to_string(),
                bytes,
            ]);
        };
        for stored in self.snapshots.iter().chain(&self.checkpoint) {
            add(&stored.file, &stored.summary, stored.bytes.to_string());
        }
        if let Some(summary) = &self.state {
            add("with the log", summary, String::new());
        }
        table
    }
}

impl LogSummary {
    pub(super) fn of(log: &LogReport) -> Self {
        let name = |path: &PathBuf| path.display().to_string();
        let segments = log.segments.iter().map(|segment| SegmentSummary {
            file: name(&segment.file),
            bytes: segment.bytes,
            frames: segment.frames,
            first_frame: segment.first_frame,
            last_frame: segment.last_frame,
            first_index: segment.first_index,
            last_index: segment.last_index,
        });
        let purged = log.purged.as_ref();
        Self {
            segments: segments.collect(),
            first_index: log.first_index,
            last_index: log.last_index,
            purged: purged.map(|purged| describe_log_id(&purged.log_id)),
            vote: log.vote.as_deref().map(describe_vote),
            committed: log.committed.as_deref().map(describe_log_id),
            synced_frame: log.synced,
            torn_bytes: log.torn_tail.as_ref().map_or(0, |torn| torn.bytes),
            incomplete_files: log.incomplete.iter().map(name).collect(),
        }
    }

    fn table(&self) -> Table {
        let mut table = table(&[
            "FIRST",
            "LAST",
            "PURGED",
            "COMMITTED",
            "VOTE",
            "SYNCED",
            "TORN",
        ]);
        table.add_row([
            or_none(self.first_index.as_ref()),
            or_none(self.last_index.as_ref()),
            or_none(self.purged.as_ref()),
            or_none(self.committed.as_ref()),
            or_none(self.vote.as_ref()),
            or_none(self.synced_frame.as_ref()),
            self.torn_bytes.to_string(),
        ]);
        table
    }

    fn segments_table(&self) -> Table {
        let mut table = table(&["SEGMENT", "BYTES", "FRAMES", "ENTRIES"]);
        for segment in &self.segments {
            let entries = match (segment.first_index, segment.last_index) {
                (Some(first), Some(last)) => format!("{first} to {last}"),
                _ => "-".to_owned(),
            };
            let frames = format!("{} to {}", segment.first_frame, segment.last_frame);
            let bytes = segment.bytes.to_string();
            table.add_row([segment.file.clone(), bytes, frames, entries]);
        }
        table
    }
}

fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(header.to_vec());
    table
}

fn or_none(value: Option<&impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), ToString::to_string)
}
