//! Reads the frames of one segment, and tells a torn write from damage.

use bytes::Bytes;

use super::error::DiskContext as _;
use super::format::{
    FIRST_END, FrameFault, FrameHeader, FrameLink, NEXT_END, PAYLOAD_BYTES_MAX, SECTOR, end_byte,
    frame_bytes,
};
use super::segment::SegmentFile;
use super::{DiskError, OpenError};
use crate::fs::read_exact_at;

/// The smallest read from the disk, in bytes.
const BUFFER_BYTES: usize = 1 << 20;

/// The result of decoding part of a frame. A [`FrameFault`] does not always mean damage: decoding
/// the zeros after the last frame also returns one, as does decoding a torn write.
type Decoded<T> = Result<T, FrameFault>;

pub(super) struct SegmentReader<'a> {
    number: u64,
    file: &'a SegmentFile,
    pub(super) size: u64,
    buffer_offset: u64,
    buffer: Vec<u8>,
}

impl<'a> SegmentReader<'a> {
    pub(super) fn new(number: u64, file: &'a SegmentFile) -> Result<Self, DiskError> {
        Ok(Self {
            number,
            file,
            size: file.handle.size().during("read", &file.path)?,
            buffer_offset: 0,
            buffer: Vec::new(),
        })
    }

    pub(super) fn frame(
        &mut self,
        offset: u64,
    ) -> Result<Decoded<(FrameHeader, Bytes)>, DiskError> {
        let header = match self.header(offset)? {
            Ok(header) => header,
            Err(fault) => return Ok(Err(fault)),
        };
        let sectors = self.bytes(offset, header.frame_bytes())?;
        let payload = header.decode_payload(sectors);
        Ok(payload.map(|payload| (header, payload)))
    }

    /// Examines the rest of the file from `start`, where reading a frame gave `fault`. Returns the
    /// length of the torn write there, or 0 if the rest is all zeros.
    ///
    /// Anything else is damage, for two reasons. Frames are synced one at a time, so a frame that
    /// precedes another one was acknowledged. And a write leaves each sector whole or untouched,
    /// and touches no sector outside its frame. A sector that ends in zero counts as unwritten,
    /// whatever it holds.
    pub(super) fn torn_bytes(
        &mut self,
        start: u64,
        fault: FrameFault,
        previous: FrameLink,
    ) -> Result<u64, OpenError> {
        let FrameFault::Torn(what) = fault else {
            return Err(self.refuse(start, fault));
        };
        let path = &self.file.path;
        let frame_len = match self.header(start)? {
            Ok(header) => {
                self.check_follows(start, &header, previous)?;
                header.frame_bytes()
            }
            Err(_) => frame_bytes(PAYLOAD_BYTES_MAX),
        };
        let mut torn_end = start;
        for at in (start..self.size).step_by(SECTOR) {
            let sector = self.bytes(at, SECTOR)?;
            if sector.iter().all(|byte| *byte == 0) {
                continue;
            }
            torn_end = at + sector.len() as u64;
            match end_byte(sector) {
                FIRST_END if at > start => {
                    let expected =
                        format!("a whole frame, since another begins at byte {at}, but {what}");
                    return Err(OpenError::damaged(path, start, expected));
                }
                0 | FIRST_END | NEXT_END => {}
                _ => return Err(OpenError::damaged(path, at, "a frame's sector, or zeros")),
            }
            if at >= start + frame_len as u64 {
                return Err(OpenError::damaged(path, at, "zeros after the last frame"));
            }
        }
        Ok(torn_end - start)
    }

    /// Checks that the frame at `offset` continues the chain of frame numbers and CRCs.
    pub(super) fn check_follows(
        &self,
        offset: u64,
        header: &FrameHeader,
        previous: FrameLink,
    ) -> Result<(), OpenError> {
        if header.follows(previous) {
            return Ok(());
        }
        let expected = format!("the frame that follows frame {}", previous.number);
        Err(OpenError::damaged(&self.file.path, offset, expected))
    }

    /// Builds the error for a fault that a crash cannot have caused.
    pub(super) fn refuse(&self, offset: u64, fault: FrameFault) -> OpenError {
        let path = &self.file.path;
        match fault {
            FrameFault::Torn(what) => {
                OpenError::damaged(path, offset, format!("a whole frame, but {what}"))
            }
            FrameFault::Damaged(expected) => OpenError::damaged(path, offset, expected),
            FrameFault::Version(version) => OpenError::Version {
                file: path.clone(),
                offset,
                version,
            },
        }
    }

    fn header(&mut self, offset: u64) -> Result<Decoded<FrameHeader>, DiskError> {
        let number = self.number;
        Ok(FrameHeader::decode(self.bytes(offset, SECTOR)?, number))
    }

    /// `len` bytes from `offset`, or fewer at the file's end.
    fn bytes(&mut self, offset: u64, len: usize) -> Result<&[u8], DiskError> {
        let rest = usize::try_from(self.size.saturating_sub(offset)).unwrap_or(usize::MAX);
        let len = len.min(rest);
        if let Some(at) = offset.checked_sub(self.buffer_offset)
            && let Ok(at) = usize::try_from(at)
            && at + len <= self.buffer.len()
        {
            return Ok(&self.buffer[at..at + len]);
        }
        self.buffer_offset = offset;
        self.buffer.resize(len.max(BUFFER_BYTES).min(rest), 0);
        read_exact_at(self.file.handle.as_ref(), &mut self.buffer, offset)
            .during("read", &self.file.path)?;
        Ok(&self.buffer[..len])
    }
}
