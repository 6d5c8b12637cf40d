//! Server-sent events, as the HTML standard defines them.
//!
//! The libraries for this format discard comments. But a server sends them to keep a quiet call's
//! connection alive, so the gateway must pass them on, or the caller or its proxy would time out.

use std::mem::{replace, take};

use epoch_core::decode_text_lossy;

/// Reads a stream in chunks of any size.
#[derive(Default)]
pub(crate) struct EventReader {
    line: Vec<u8>,
    data: String,
    id: Option<String>,
    has_comment: bool,
    is_after_cr: bool,
    /// The id of the last complete event, from which the stream can be resumed.
    pub(crate) last_id: Option<String>,
}

impl EventReader {
    /// The data of each event that this chunk completes. The data is empty for a comment, which
    /// servers send to keep a connection alive.
    pub(crate) fn push(&mut self, chunk: &[u8]) -> Vec<String> {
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

    fn end_line(&mut self) -> Option<String> {
        let line = take(&mut self.line);
        // Replace invalid bytes, as the standard demands, and as the caller's client would.
        let line = decode_text_lossy(&line);
        if line.is_empty() {
            self.last_id = self.id.take().or(self.last_id.take());
            let data = take(&mut self.data).trim_ascii().to_owned();
            return (take(&mut self.has_comment) || !data.is_empty()).then_some(data);
        } else if let Some(data) = line.strip_prefix("data:") {
            self.data.extend([data, "\n"]);
        } else if let Some(id) = line.strip_prefix("id:") {
            self.id = Some(id.trim_ascii().to_owned());
        }
        self.has_comment |= line.starts_with(':');
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_ending_and_chunk_size_gives_the_same_events() {
        let stream =
            "\u{feff}data: [\"é\",\ndata:2]\n\n: alive\n\nid: 7\ndata:\n\nid: 8\ndata: cut\n";
        for ending in ["\n", "\r", "\r\n"] {
            let stream = stream.replace('\n', ending);
            for size in [1, 2, stream.len()] {
                let mut reader = EventReader::default();
                let chunks = stream.as_bytes().chunks(size);
                let events: Vec<_> = chunks.flat_map(|chunk| reader.push(chunk)).collect();
                assert_eq!(events, ["[\"é\",\n2]", ""], "{ending:?} {size}");
                assert_eq!(reader.last_id.as_deref(), Some("7"));
            }
        }
    }
}
