//! Finding a history's files at start.

use std::io::ErrorKind;

use epochd_history::{Block, Edge};

use super::Folder;
use crate::TEMP_SUFFIX;
use crate::history::packed::Packed;
use crate::history::segment::{SegmentError, SegmentName};

impl Folder {
    /// Loads the stored leaves up to the state's `edge`. Later leaves are ignored: the Raft log
    /// replays them, and after a rollback they would differ.
    pub(super) fn recover(&mut self, edge: &Edge) {
        self.tail = Block::new(edge.clone());
        let files = match self.fs.list(&self.path) {
            Ok(files) => files,
            Err(error) if error.kind() == ErrorKind::NotFound => return,
            Err(error) => {
                let path = self.path.display();
                let why = format!("{path} was unreadable at start ({error}): restart the node");
                return drop(self.damage.insert(0, why));
            }
        };
        self.load_pruned();
        let own = format!("{}-", self.incarnation);
        let mut end = edge.size();
        for file in files.iter().rev() {
            let first = file
                .strip_prefix(&own)
                .and_then(|number| number.parse().ok());
            if file.ends_with(TEMP_SUFFIX) || first >= Some(end) {
                self.remove(&self.path.join(file));
            } else if let Some(first) = first {
                match self.adopt(&self.name(first), end, edge) {
                    Ok(()) => end = first,
                    Err(error) => self.set_aside(&error),
                }
            }
        }
    }

    /// Adds a stored segment's leaves below number `end` to the history. If the segment reaches the
    /// tree's latest `edge`, it becomes the open segment.
    fn adopt(&mut self, name: &SegmentName, end: u64, edge: &Edge) -> Result<(), SegmentError> {
        let reader = name.open(&*self.fs)?;
        let reached = reader
            .blocks
            .last()
            .map_or(0, |packed| packed.span.numbers.end);
        if reached <= end && reached < edge.size() {
            self.add_closed(&reader.blocks);
            return Ok(());
        }
        let count = reader
            .blocks
            .partition_point(|packed| packed.span.numbers.start < end);
        let mut open = Vec::new();
        let mut tail = Block::default();
        for at in 0..count {
            open.extend(Packed::new(&tail));
            tail = reader.block(at)?.part(&(0..end));
        }
        if tail.edge_at(end) != *edge {
            return Err(name.damaged("it is of another log, or overlaps the next segment"));
        }
        self.open = open;
        self.tail = tail;
        self.has_file = true;
        Ok(())
    }
}
