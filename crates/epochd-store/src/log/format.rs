//! The bytes of a log folder, and the encoding of frames.
//!
//! # Sectors
//!
//! A segment is a sequence of 512-byte sectors: 511 bytes of data, then an end byte. The end byte is
//! `A5` in a frame's first sector and `5A` in its others, so no entry's bytes can look like the
//! beginning of a frame. A crash leaves each sector old or new, and an old one is zero or past the
//! file's end. So a zero end byte means that the sector was never written, and any other wrong end
//! byte means damage. A frame's last sector is padded with zeros.
//!
//! Any number of zeros may follow a segment's last frame, because files are filled ahead. In earlier
//! segments, the frame number and CRC in the next segment's head prove that no frame is missing.
//!
//! # Frames
//!
//! One flush is one frame. A frame begins at a sector boundary, so writing it never rewrites a sector
//! of another frame. Offsets count data bytes. Numbers are little-endian, and CRCs are CRC-32C.
//!
//! | offset | bytes | what |
//! | --- | --- | --- |
//! | 0 | 4 | magic `EPLG` |
//! | 4 | 1 | format version, 1 |
//! | 5 | 1 | kind: 1 head, 2 records |
//! | 6 | 2 | zero |
//! | 8 | 8 | frame number: 1, 2, 3 … through all segments, heads included |
//! | 16 | 4 | payload length, at most 16 MiB |
//! | 20 | 4 | header CRC of the previous frame, also across segments; 0 for frame 1 |
//! | 24 | 4 | CRC of the payload |
//! | 28 | 4 | header CRC: of the segment's number (8 bytes), then bytes 0 to 27 |
//! | 32 | | payload |
//!
//! # Payloads
//!
//! A segment's first frame, and no other, is its head: segment number (8), index of the next entry
//! (8), then the current vote, purge and committed records, where there are any. So earlier segments
//! are needed only for their unpurged entries. Records follow each other without padding:
//!
//! | tag (1) | record | fields |
//! | --- | --- | --- |
//! | 1 | vote | length (4), bytes |
//! | 2 | entries | first index (8), count (4), then for each: length (4), bytes |
//! | 3 | truncate | first removed index (8) |
//! | 4 | purge | last removed index (8), length (4), bytes of its log id |
//! | 5 | committed | length (4), bytes |
//!
//! # The file `synced`
//!
//! Two slots of 512 bytes, for even and odd numbers: magic `EPSM` (4), version 1 (1), zero (3),
//! number of the last synced frame (8), CRC of these 16 bytes (4). It is written after each flush,
//! and synced at opening and periodically ([`super::Log::mark_syncer`]). The higher valid slot
//! counts. Every log has this file.

use bytes::{Buf as _, BufMut as _, Bytes};

pub(super) const SECTOR: usize = 512;
/// A sector without its end byte.
pub(super) const SECTOR_DATA: usize = SECTOR - 1;
/// The end byte of a frame's first sector. End bytes are never zero, so that a written sector
/// differs from an unwritten one. This byte and `NEXT_END` differ in every bit.
pub(super) const FIRST_END: u8 = 0xA5;
pub(super) const NEXT_END: u8 = 0x5A;
pub(super) const HEADER_BYTES: usize = 32;
/// The largest payload, which bounds the memory that one frame needs. A larger append takes several
/// flushes.
pub(super) const PAYLOAD_BYTES_MAX: usize = 16 << 20;

/// The highest frame or segment number that is accepted, so that counting on from a stored number
/// cannot overflow.
pub(super) const NUMBER_MAX: u64 = u64::MAX >> 1;

const MAGIC: [u8; 4] = *b"EPLG";
const VERSION: u8 = 1;
const HEADER_CRC_AT: usize = 28;

/// What a frame's payload holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameKind {
    Head = 1,
    Records = 2,
}

/// A frame's number and header CRC, which chain the next frame to it. The default precedes frame 1.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FrameLink {
    pub(super) number: u64,
    pub(super) crc: u32,
}

/// A frame's first 32 bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameHeader {
    pub(super) kind: FrameKind,
    pub(super) link: FrameLink,
    previous_crc: u32,
    payload_len: usize,
    payload_crc: u32,
}

/// Why bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameFault {
    /// Part of the frame was never written. The text says which part.
    Torn(&'static str),
    /// The frame was written completely and fails a check. The text says what was expected.
    Damaged(&'static str),
    /// The frame is intact, but has an unknown format version.
    Version(u8),
}

impl FrameHeader {
    /// Decodes the header in a frame's first sector. If that sector was never written, the frame
    /// counts as torn, whatever the header's bytes are.
    pub(super) fn decode(sector: &[u8], segment: u64) -> Result<Self, FrameFault> {
        check_sector_ends(sector)?;
        let (covered, mut rest) = sector.split_at(HEADER_CRC_AT);
        let crc = rest.get_u32_le();
        let fields = covered.strip_prefix(&MAGIC);
        let Some(mut fields) = fields.filter(|_| crc == header_crc(segment, covered)) else {
            return Err(FrameFault::Damaged("a valid frame header"));
        };
        let kind = match (fields.get_u8(), fields.get_u8()) {
            (VERSION, 1) => FrameKind::Head,
            (VERSION, 2) => FrameKind::Records,
            (VERSION, _) => return Err(FrameFault::Damaged("a known kind of frame")),
            (version, _) => return Err(FrameFault::Version(version)),
        };
        let reserved = fields.get_u16_le();
        let number = fields.get_u64_le();
        let payload_len = fields.get_u32_le() as usize;
        if reserved != 0 || number > NUMBER_MAX || payload_len > PAYLOAD_BYTES_MAX {
            return Err(FrameFault::Damaged("a frame header within bounds"));
        }
        Ok(Self {
            kind,
            link: FrameLink { number, crc },
            payload_len,
            previous_crc: fields.get_u32_le(),
            payload_crc: fields.get_u32_le(),
        })
    }

    pub(super) fn follows(&self, previous: FrameLink) -> bool {
        self.link.number == previous.number + 1 && self.previous_crc == previous.crc
    }

    pub(super) fn frame_bytes(&self) -> usize {
        frame_bytes(self.payload_len)
    }

    /// Checks and returns the payload. `sectors` is the frame, or as much of it as the file has.
    pub(super) fn decode_payload(&self, sectors: &[u8]) -> Result<Bytes, FrameFault> {
        let payload_end = HEADER_BYTES + self.payload_len;
        #[cfg(test)]
        if ACCEPTS_TORN_FRAMES.get() && sectors.len() == self.frame_bytes() {
            return Ok(strip_sector_ends(sectors).slice(HEADER_BYTES..payload_end));
        }
        check_sector_ends(sectors)?;
        if sectors.len() < self.frame_bytes() {
            return Err(FrameFault::Torn("the file ends inside the frame"));
        }
        let data = strip_sector_ends(sectors);
        if data[payload_end..].iter().any(|byte| *byte != 0) {
            return Err(FrameFault::Damaged("zeros after the payload"));
        }
        let payload = data.slice(HEADER_BYTES..payload_end);
        if crc32c::crc32c(&payload) != self.payload_crc {
            return Err(FrameFault::Damaged("a payload that matches its checksum"));
        }
        Ok(payload)
    }
}

#[cfg(test)]
thread_local! {
    /// A planted bug: a frame counts as valid if its header is.
    pub(super) static ACCEPTS_TORN_FRAMES: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

fn header_crc(segment: u64, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&segment.to_le_bytes()), bytes)
}

/// The size in the file of a frame with this payload: whole sectors.
pub(super) fn frame_bytes(payload_len: usize) -> usize {
    (HEADER_BYTES + payload_len).div_ceil(SECTOR_DATA) * SECTOR
}

/// Encodes the frame after `previous`. Returns its sectors, and the link for the next frame.
pub(super) fn encode_frame(
    kind: FrameKind,
    segment: u64,
    previous: FrameLink,
    payload: &[u8],
) -> (Vec<u8>, FrameLink) {
    debug_assert!(payload.len() <= PAYLOAD_BYTES_MAX);
    let number = previous.number + 1;
    let mut sectors = Vec::with_capacity(frame_bytes(payload.len()));
    sectors.put_slice(&MAGIC);
    sectors.put_slice(&[VERSION, kind as u8, 0, 0]);
    sectors.put_u64_le(number);
    sectors.put_u32_le(u32::try_from(payload.len()).unwrap_or(u32::MAX));
    sectors.put_u32_le(previous.crc);
    sectors.put_u32_le(crc32c::crc32c(payload));
    let crc = header_crc(segment, &sectors);
    sectors.put_u32_le(crc);
    let (first, rest) = payload.split_at(payload.len().min(SECTOR_DATA - HEADER_BYTES));
    finish_sector(&mut sectors, first, FIRST_END);
    for chunk in rest.chunks(SECTOR_DATA) {
        finish_sector(&mut sectors, chunk, NEXT_END);
    }
    (sectors, FrameLink { number, crc })
}

fn finish_sector(sectors: &mut Vec<u8>, chunk: &[u8], end: u8) {
    sectors.extend_from_slice(chunk);
    sectors.resize(sectors.len().next_multiple_of(SECTOR) - 1, 0);
    sectors.push(end);
}

/// A sector's end byte; zero if the file ends before it.
pub(super) fn end_byte(sector: &[u8]) -> u8 {
    sector.get(SECTOR_DATA).copied().unwrap_or(0)
}

fn check_sector_ends(sectors: &[u8]) -> Result<(), FrameFault> {
    let mut is_torn = sectors.is_empty();
    for (at, sector) in sectors.chunks(SECTOR).enumerate() {
        match (at, end_byte(sector)) {
            (0, FIRST_END) | (1.., NEXT_END) => {}
            (_, 0) => is_torn = true,
            // A torn write never leaves a wrong end byte, so this is damage even if other sectors
            // are missing.
            _ => return Err(FrameFault::Damaged("a sector that ends in its end byte")),
        }
    }
    if is_torn {
        return Err(FrameFault::Torn("a sector of the frame was never written"));
    }
    Ok(())
}

/// The data of whole sectors, without their end bytes.
pub(super) fn strip_sector_ends(sectors: &[u8]) -> Bytes {
    let mut data = Vec::with_capacity(sectors.len());
    for sector in sectors.as_chunks::<SECTOR>().0 {
        data.extend_from_slice(&sector[..SECTOR_DATA]);
    }
    data.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREVIOUS: FrameLink = FrameLink { number: 8, crc: 11 };

    fn decode(sectors: &[u8]) -> Result<Bytes, FrameFault> {
        let header = FrameHeader::decode(&sectors[..SECTOR], 7)?;
        assert!(header.follows(PREVIOUS));
        header.decode_payload(sectors)
    }

    #[test]
    fn a_frame_of_any_length_reads_back() {
        for len in (0..1_200).chain([511 * 3 - 33, 511 * 3 - 32, 511 * 3 - 31, 100_000]) {
            let payload: Vec<u8> = (0..len).map(|at: usize| at.to_le_bytes()[0]).collect();
            let (sectors, _) = encode_frame(FrameKind::Records, 7, PREVIOUS, &payload);
            assert_eq!(sectors.len(), frame_bytes(len));
            assert_eq!(decode(&sectors).unwrap(), payload);
        }
    }

    #[test]
    fn a_frame_of_another_segment_is_damage() {
        let (sectors, _) = encode_frame(FrameKind::Records, 8, PREVIOUS, b"payload");
        assert!(matches!(decode(&sectors), Err(FrameFault::Damaged(_))));
    }

    #[test]
    fn any_flipped_bit_is_damage_and_any_missing_sector_is_a_torn_write() {
        let (valid, _) = encode_frame(FrameKind::Records, 7, PREVIOUS, &[3; 1_300]);
        for bit in 0..valid.len() * 8 {
            let mut bad = valid.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode(&bad), Err(FrameFault::Damaged(_))), "{bit}");
        }
        for at in (0..valid.len()).step_by(SECTOR) {
            let mut bad = valid.clone();
            bad[at..at + SECTOR].fill(0);
            assert!(matches!(decode(&bad), Err(FrameFault::Torn(_))), "{at}");
        }
    }
}
