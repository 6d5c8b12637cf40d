//! Server-sent events, as the HTML standard defines them.

use std::mem::{replace, take};

/// Reads a stream in chunks of any size.
#[derive(Default)]
pub(crate) struct EventReader {
    line: Vec<u8>,
    data: Vec<u8>,
    id: Option<Vec<u8>>,
    has_comment: bool,
    is_after_cr: bool,
    /// The id of the last complete event, from which the stream can be resumed.
    pub(crate) last_id: Option<Vec<u8>>,
}

impl EventReader {
    /// The data of each event that this chunk completes. The data is empty for a comment, which
    /// servers send to keep a connection alive.
    pub(crate) fn push(&mut self, chunk: &[u8]) -> Vec<Vec<u8>> {
        let mut events = Vec::new();
        for &byte in chunk {
            match (replace(&mut self.is_after_cr, byte == b'\r'), byte) {
                (true, b'\n') => {}
                (_, b'\r' | b'\n') => events.extend(self.end_line()),
                _ => self.line.push(byte),
            }
        }
        events
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.line.len() + self.data.len()
    }

    fn end_line(&mut self) -> Option<Vec<u8>> {
        let line = take(&mut self.line);
        let line = epoch_core::without_bom(&line);
        if line.is_empty() {
            self.last_id = self.id.take().or(self.last_id.take());
            let data = take(&mut self.data).trim_ascii().to_vec();
            return (take(&mut self.has_comment) || !data.is_empty()).then_some(data);
        } else if let Some(data) = line.strip_prefix(b"data:") {
            self.data.extend(data.iter().chain(b"\n"));
        } else if let Some(id) = line.strip_prefix(b"id:") {
            self.id = Some(id.trim_ascii().to_vec());
        }
        self.has_comment |= line.starts_with(b":");
        None
    }
}
