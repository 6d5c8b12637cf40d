//! A batch of commands, which is the value of one log entry, and its stored form.
//!
//! A stored batch is the magic `EPB`, one byte for the format, and the protobuf message `Batch`.

use epoch_core::NodeId;
use prost::Message as _;

use crate::{Command, DecodeError, Format, Readable, Stored, decode_whole, proto};

/// Largest batch that a leader makes, in encoded bytes. One entry is one message to each follower
/// and one flush, so a larger batch would only delay its first commands.
pub const BATCH_BYTES_MAX: usize = 256 << 10;
/// The most bytes that a batch takes besides its commands: magic, format, and three tagged varints.
pub const BATCH_HEAD_BYTES_MAX: usize = MAGIC.len() + 1 + 3 * (1 + 10);
/// Largest batch that is decoded, in bytes: the size limit of a log entry.
pub const BATCH_DECODED_BYTES_MAX: usize = 1 << 20;

const MAGIC: &[u8] = b"EPB";

/// Identifies one node's time as leader. One Raft term can have several such leaderships, each of a
/// different node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Leadership {
    /// The Raft term.
    pub term: u64,
    /// The leader.
    pub node: NodeId,
}

/// The id that the Raft log has given an entry. Ids are ordered in the way that an election
/// compares logs: by leadership, and then by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// The leadership that wrote the entry.
    pub leadership: Leadership,
    /// The log index.
    pub index: u64,
}

/// The value of one log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch<C = Command> {
    /// The leadership that made the batch. If any other leadership writes it to the log, it has no
    /// effect.
    pub leadership: Leadership,
    /// The leader's time, in milliseconds since 1970. `None` if the nodes' clocks have not agreed
    /// since the leader's process started. The leader's disk may then have been rolled back, so no
    /// epoch is issued.
    pub wall_ms: Option<u64>,
    /// The commands, in the order in which they take effect.
    pub commands: Vec<C>,
}

/// A command as it appears inside a stored batch. A leader encodes each command once, when it is
/// proposed, and builds batches by concatenation.
#[derive(Debug, Clone)]
pub struct EncodedCommand {
    bytes: Vec<u8>,
    format: Format,
    weight: usize,
    scope_count: usize,
}

impl EncodedCommand {
    /// Returns the exact number of bytes that the command adds to a batch.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Roughly how many grants the command can make or end; at least 1.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// Returns how many scopes the command asks for; at least 1.
    #[must_use]
    pub fn scope_count(&self) -> usize {
        self.scope_count
    }
}

impl From<&Command> for EncodedCommand {
    fn from(command: &Command) -> Self {
        // Concatenated protobuf messages decode as one, with their repeated fields joined.
        let alone = proto::Batch {
            commands: vec![command.store()],
            ..proto::Batch::default()
        };
        Self {
            bytes: alone.encode_to_vec(),
            format: command.format(),
            weight: command.weight(),
            scope_count: command.scope_count(),
        }
    }
}

impl Batch<EncodedCommand> {
    /// Encodes the batch for a state of `format`. A batch that raises the format is itself encoded
    /// in the new format, so a node that cannot read that format stops exactly at this batch.
    #[must_use]
    pub fn encode(&self, format: Format) -> Vec<u8> {
        let formats = self.commands.iter().map(|command| command.format);
        let head = proto::Batch {
            leader_term: self.leadership.term,
            leader_node: self.leadership.node,
            wall_ms: self.wall_ms.unwrap_or(0),
            commands: Vec::new(),
        };
        let format = [formats.fold(format, Format::max).0];
        let head = head.encode_to_vec();
        let mut parts = vec![MAGIC, &format, &head];
        parts.extend(self.commands.iter().map(|command| command.bytes.as_slice()));
        parts.concat()
    }
}

impl Batch {
    /// The batch with each command encoded.
    #[must_use]
    pub fn encoded(&self) -> Batch<EncodedCommand> {
        Batch {
            leadership: self.leadership,
            wall_ms: self.wall_ms,
            commands: self.commands.iter().map(EncodedCommand::from).collect(),
        }
    }

    /// Splits a stored batch into its format and its message.
    ///
    /// # Errors
    /// Fails if the bytes are not a batch, or if its format is not `readable`.
    pub fn check_format(bytes: &[u8], readable: Readable) -> Result<(Format, &[u8]), DecodeError> {
        let rest = bytes.strip_prefix(MAGIC).and_then(<[u8]>::split_first);
        let (format, message) = rest.ok_or(DecodeError::NotABatch)?;
        readable.check(Format(*format))?;
        Ok((Format(*format), message))
    }

    /// Reads a stored batch.
    ///
    /// # Errors
    /// Fails if the batch is too large, unreadable or malformed, or if a value is out of bounds.
    pub fn decode(bytes: &[u8], readable: Readable) -> Result<Self, DecodeError> {
        if bytes.len() > BATCH_DECODED_BYTES_MAX {
            return Err(DecodeError::TooLarge(bytes.len()));
        }
        let (format, message) = Self::check_format(bytes, readable)?;
        let batch: proto::Batch = decode_whole(message)?;
        let commands: Vec<Command> = Stored::parse_stored(batch.commands)?;
        if commands.iter().any(|command| command.format() > format) {
            return Err(DecodeError::LaterFormat(format));
        }
        Ok(Self {
            leadership: Leadership {
                term: batch.leader_term,
                node: batch.leader_node,
            },
            wall_ms: (batch.wall_ms != 0).then_some(batch.wall_ms),
            commands,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Unreadable;
    use crate::commands::{Close, RaiseFormat};
    use crate::tests::golden::{READABLE, batch_of, hex, session};

    fn close() -> Batch {
        batch_of(Close {
            session: session(),
            stalled: false,
        })
    }

    #[test]
    fn the_head_is_magic_format_leadership_and_time() {
        let mut batch = close();
        batch.commands.clear();
        assert_eq!(
            hex(&batch.encoded().encode(Format::FIRST)),
            "45504201080410021880a0f1c2b134"
        );
        batch.wall_ms = Some(u64::MAX);
        batch.leadership.term = u64::MAX;
        batch.leadership.node = u64::MAX;
        assert_eq!(
            batch.encoded().encode(Format::FIRST).len(),
            BATCH_HEAD_BYTES_MAX
        );
        batch.commands = vec![close().commands[0].clone(); 3];
        let encoded = batch.encoded();
        let each = close().encoded().commands[0].size();
        let bytes = encoded.encode(Format::FIRST);
        assert_eq!(bytes.len(), BATCH_HEAD_BYTES_MAX + 3 * each);
        assert_eq!(Batch::decode(&bytes, READABLE).unwrap(), batch);
    }

    #[test]
    fn bytes_that_this_version_would_not_write_are_refused() {
        let whole = close().encoded().encode(Format::FIRST);
        let followed_by = |more: &[u8]| [&whole, more].concat();
        for (bytes, expected) in [
            (Vec::new(), "not a batch"),
            (b"EPB".to_vec(), "not a batch"),
            (whole[1..].to_vec(), "not a batch"),
            (followed_by(&[15 << 3, 1]), "are known"),
            (followed_by(&[1 << 3, 4]), "are known"),
            (followed_by(&[4 << 3 | 2, 0]), "missing"),
            (vec![0; BATCH_DECODED_BYTES_MAX + 1], "too large"),
        ] {
            let error = Batch::decode(&bytes, READABLE).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn an_earlier_version_stops_at_the_batch_that_raises_the_format() {
        let to = READABLE.highest.next().unwrap();
        let mut bytes = batch_of(RaiseFormat { by: None, to })
            .encoded()
            .encode(Format::FIRST);
        let error = Batch::decode(&bytes, READABLE).unwrap_err();
        assert_eq!(Unreadable::behind(&error).unwrap().format, to);
        bytes[3] = Format::FIRST.0;
        let error = Batch::decode(&bytes, READABLE).unwrap_err();
        assert!(matches!(error, DecodeError::LaterFormat(_)), "{error}");
    }
}
