//! An archive is JSON lines: a [`Head`], then one [`Leaf`] a line, up to the checkpoint's size.
//!
//! Invariant: the auditor trusts only the pins. The bundles are verified under a pin, and the
//! checkpoint under the nodes' keys in the newest bundle ([`Head::verify`]). The head's edge and all
//! leaves are verified against the checkpoint's root ([`SignedHead::check_end`]). So no leaf is
//! verified before the last one has been read: a reader that skips that final check accepts any leaves
//! under a genuine head.

use std::io::{self, BufRead, Read as _};

use epoch_core::{Bundle, Pins, SignedBundle, Trust, TrustError, decode_text};
use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{ArchiveError, Edge, Hash, HeadError, Leaf, Note, origin};

/// The format that this version writes and reads.
pub const ARCHIVE_FORMAT: &str = "epochd-history-1";
/// The longest line of an archive. A head with the longest chain of bundles fits.
const LINE_BYTES_MAX: u64 = 64 << 20;

/// The first line of an archive. Nothing in it is verified yet.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Head {
    /// The archive's format, which is [`ARCHIVE_FORMAT`].
    pub format: String,
    /// The name of the log.
    pub origin: String,
    /// The number of the first leaf.
    pub first: u64,
    /// The [`Edge`] before the first leaf, in base64.
    pub edge: Vec<String>,
    /// The chain of bundles, from one that the root key signed to the one whose nodes signed the
    /// checkpoint.
    pub bundles: Vec<String>,
    /// The checkpoint at the archive's end, as a signed note.
    pub checkpoint: String,
    /// The same checkpoint, as each witness has cosigned it.
    pub witnessed: Vec<String>,
}

/// An archive's head whose checkpoint has been signed by a majority of the nodes.
#[derive(Debug, Clone)]
pub struct SignedHead {
    /// The tree's edge before the first leaf. It is not verified until [`check_end`](Self::check_end)
    /// has succeeded.
    pub start: Edge,
    /// The checkpoint.
    pub note: Note,
    /// The bundle of the nodes that signed the checkpoint.
    pub bundle: Bundle,
    /// Witnesses' notes of that checkpoint.
    pub witnessed: Vec<Note>,
    pub(crate) chain: Vec<SignedBundle>,
}

impl Head {
    /// Reads the start of an archive.
    ///
    /// # Errors
    /// Fails if the archive is unreadable, malformed or of another format.
    pub fn read(source: impl BufRead) -> Result<Self, ArchiveError> {
        Lines::new(source).head()
    }

    /// Verifies the chain and the checkpoint. The bundles may have expired since.
    ///
    /// # Errors
    /// Fails if a part is malformed, or lacks signatures.
    pub fn verify(&self, pins: &Pins) -> Result<SignedHead, ArchiveError> {
        let chain: Result<Vec<_>, _> = self
            .bundles
            .iter()
            .map(|text| SignedBundle::parse(text))
            .collect();
        let chain = chain.map_err(HeadError::Bundle)?;
        let bundle = newest_bundle(pins, &chain).map_err(ArchiveError::Untrusted)?;

        let note = Note::parse(&self.checkpoint).ok_or(HeadError::NotANote)?;
        // The bundle must belong to the log's incarnation. Otherwise the keys from before a restore
        // could sign for the log after it.
        let signers_origin = origin(pins.cluster(), bundle.terms().incarnation);
        if signers_origin != self.origin || signers_origin != note.checkpoint.origin {
            return Err(HeadError::OtherOrigin(signers_origin).into());
        }
        note.check_majority(&bundle)?;

        let start = self.start().ok_or(HeadError::Edge)?;
        // Skip malformed and unrelated notes: a faulty witness must not invalidate an archive.
        let witnessed = self
            .witnessed
            .iter()
            .filter_map(|text| Note::parse(text))
            .filter(|cosigned| cosigned.checkpoint == note.checkpoint)
            .collect();
        Ok(SignedHead {
            start,
            note,
            bundle,
            witnessed,
            chain,
        })
    }

    fn start(&self) -> Option<Edge> {
        let hashes: Option<_> = self.edge.iter().map(|text| Hash::parse(text)).collect();
        Edge::new(self.first, hashes?)
    }
}

/// Follows `chain` from one of the pins, and returns the newest bundle.
fn newest_bundle(pins: &Pins, chain: &[SignedBundle]) -> Result<Bundle, TrustError> {
    let mut trust = Trust::new(pins.clone());
    trust.adopt(chain)?;
    trust.bundle().cloned().ok_or(TrustError::EmptyChain)
}

impl SignedHead {
    /// Checks the edge after the last leaf.
    ///
    /// # Errors
    /// Fails if the edge does not match the checkpoint.
    pub fn check_end(&self, end: &Edge) -> Result<(), ArchiveError> {
        let found = end.size();
        let signed = self.note.checkpoint.size;
        if found != signed {
            return Err(ArchiveError::Count { found, signed });
        }
        if end.root() != self.note.checkpoint.root {
            return Err(ArchiveError::Root);
        }
        Ok(())
    }
}

/// Parses a leaf's line, and appends the leaf to a tree.
///
/// # Errors
/// Fails if the line is not a leaf.
pub fn append_line<'a>(edge: &mut Edge, line: &'a [u8]) -> serde_json::Result<Leaf<'a>> {
    let leaf: Leaf<'_> = serde_json::from_slice(line)?;
    // Require the object form. serde also reads a struct from an array, but a leaf in that form would
    // pass the audit while a `jq` query for its fields would miss it.
    let mut bytes = serde_json::to_vec(&leaf)?;
    if bytes != line && serde_json::to_value(&leaf)? != serde_json::from_slice::<Value>(line)? {
        return Err(serde_json::Error::custom("its members are not an entry's"));
    }
    bytes.clear();
    leaf.encode(&mut bytes);
    edge.push(&bytes);
    Ok(leaf)
}

/// The lines that are not blank, trimmed and numbered from 1.
pub(crate) struct Lines<R> {
    source: R,
    number: u64,
    line: Vec<u8>,
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(source: R) -> Self {
        Self {
            source,
            number: 0,
            line: Vec::new(),
        }
    }

    pub(crate) fn next(&mut self) -> io::Result<Option<(u64, &[u8])>> {
        self.line.clear();
        while self.line.is_empty() {
            self.number += 1;
            let mut bounded = self.source.by_ref().take(LINE_BYTES_MAX);
            if bounded.read_until(b'\n', &mut self.line)? == 0 {
                return Ok(None);
            }
            // A line that is not text stays as it is, and its parser refuses it.
            if let Ok(text) = decode_text(&self.line).map(|text| text.trim_ascii().to_owned()) {
                self.line = text.into_bytes();
            }
        }
        Ok(Some((self.number, &self.line)))
    }

    pub(crate) fn head(&mut self) -> Result<Head, ArchiveError> {
        #[derive(Deserialize)]
        struct AnyHead {
            format: String,
        }
        let (_, line) = self.next()?.ok_or(HeadError::Empty)?;
        if line.contains(&0) || str::from_utf8(line).is_err() {
            return Err(HeadError::NotText.into());
        }
        // Check the format first, so that a newer version's head is not reported as malformed.
        let AnyHead { format } = serde_json::from_slice(line).map_err(HeadError::Json)?;
        if format != ARCHIVE_FORMAT {
            return Err(ArchiveError::Format(format));
        }
        Ok(serde_json::from_slice(line).map_err(HeadError::Json)?)
    }
}
