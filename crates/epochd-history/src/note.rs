//! Signed checkpoints and their keys (c2sp.org/signed-note, c2sp.org/tlog-cosignature).
//!
//! Invariant: a majority is counted in nodes, not in signatures or keys. A node has several keys during
//! a rotation. If keys were counted, one node alone could sign a forged log for a cluster of three.
//!
//! Parsing verifies nothing. A signature that is invalid, or of an unknown key, does not count.

use std::fmt;

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use epoch_core::{Bundle, VerifyingKey};

use crate::{ArchiveError, Checkpoint, Hash};

/// The signature type of plain Ed25519.
const NODE_TYPE: u8 = 1;
/// The signature type of Ed25519 with a timestamp.
const WITNESS_TYPE: u8 = 4;
/// The most signatures that are read from one note, which bounds the work. The standard asks for at
/// least 16.
const SIGNATURES_MAX: usize = 100;

/// A named Ed25519 key. It displays as a verifier key: `NAME+ID+KEY`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteKey {
    name: String,
    kind: u8,
    public: [u8; 32],
}

impl NoteKey {
    /// A node's key for the log `origin`.
    #[must_use]
    pub fn of_node(origin: &str, key: &VerifyingKey) -> Self {
        let name = origin.to_owned();
        let kind = NODE_TYPE;
        let public = *key.as_bytes();
        Self { name, kind, public }
    }

    /// Reads a witness's verifier key. The type of plain Ed25519 is accepted too, because some
    /// witnesses publish their keys with it.
    #[must_use]
    pub fn of_witness(text: &str) -> Option<Self> {
        let (name, rest) = text.split_once('+')?;
        let bytes = STANDARD.decode(rest.split_once('+')?.1).ok()?;
        let (&kind, public) = bytes.split_first()?;
        let name = name.to_owned();
        let public = public.try_into().ok()?;
        let mut key = Self { name, kind, public };
        let is_valid = [NODE_TYPE, WITNESS_TYPE].contains(&kind) && key.to_string() == text;
        key.kind = WITNESS_TYPE;
        is_valid.then_some(key)
    }

    /// The key's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    fn id(&self) -> [u8; 4] {
        let named = [self.name.as_bytes(), &[b'\n', self.kind], &self.public];
        Hash::of(&named.concat()).0.as_chunks().0[0]
    }

    fn has_signed(&self, message: &impl ToString, signature: &[u8]) -> bool {
        let public = UnparsedPublicKey::new(&ED25519, self.public);
        let message = message.to_string();
        public.verify(message.as_bytes(), signature).is_ok()
    }

    fn line(&self, checkpoint: &Checkpoint, signature: &[u8]) -> Option<String> {
        let encoded = STANDARD.encode([&self.id(), signature].concat());
        self.has_signed(checkpoint, signature)
            .then(|| format!("— {} {encoded}\n", self.name))
    }
}

impl fmt::Display for NoteKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = u32::from_be_bytes(self.id());
        let key = STANDARD.encode([&[self.kind][..], &self.public].concat());
        write!(f, "{}+{id:08x}+{key}", self.name)
    }
}

impl Checkpoint {
    /// Returns the line that a note would have for a node's signature, or `None` if the signature is
    /// invalid.
    #[must_use]
    pub fn signature_line(&self, key: &VerifyingKey, signature: &[u8]) -> Option<String> {
        NoteKey::of_node(&self.origin, key).line(self, signature)
    }
}

/// A checkpoint with signatures that have not been verified.
#[derive(Debug, Clone)]
pub struct Note {
    /// What is signed.
    pub checkpoint: Checkpoint,
    /// Each signature's key name, and its bytes: the key's id, followed by the signature itself.
    signatures: Vec<(String, Vec<u8>)>,
}

impl Note {
    /// Parses a note. Returns `None` if the text is malformed, or has extension lines, which no
    /// node writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.split('\n');
        let checkpoint = Checkpoint {
            origin: lines.next()?.to_owned(),
            size: lines.next()?.parse().ok()?,
            root: Hash::parse(lines.next()?)?,
        };
        let rest = text.strip_prefix(&format!("{checkpoint}\n"))?;
        let signatures = rest.strip_suffix('\n')?.split('\n').map(|line| {
            let (name, bytes) = line.strip_prefix("— ")?.split_once(' ')?;
            Some((name.to_owned(), STANDARD.decode(bytes).ok()?))
        });
        let signatures: Vec<_> = signatures.collect::<Option<_>>()?;
        (signatures.len() <= SIGNATURES_MAX).then_some(Self {
            checkpoint,
            signatures,
        })
    }

    fn signatures_of(&self, key: &NoteKey) -> impl Iterator<Item = &[u8]> {
        let named = self.signatures.iter().filter(|(name, _)| *name == key.name);
        named.filter_map(|(_, bytes)| bytes.strip_prefix(&key.id()))
    }

    /// Checks that a majority of the bundle's nodes has signed. Several keys of a node count once.
    ///
    /// # Errors
    /// Fails if too few nodes have signed.
    pub fn check_majority(&self, bundle: &Bundle) -> Result<(), ArchiveError> {
        let signers = bundle.keys().iter().filter(|listed| {
            let key = NoteKey::of_node(&self.checkpoint.origin, &listed.key);
            let mut signatures = self.signatures_of(&key);
            signatures.any(|signature| key.has_signed(&self.checkpoint, signature))
        });
        let found = bundle.nodes_among(signers.map(|signer| signer.key.id()));
        let needed = bundle.majority();
        if found < needed {
            return Err(ArchiveError::TooFewNodes {
                found,
                needed,
                bundle: bundle.terms().sequence,
            });
        }
        Ok(())
    }

    /// Returns when `witness` cosigned the checkpoint, in seconds since 1970; `None` if it has not.
    #[must_use]
    pub fn cosigned_s(&self, witness: &NoteKey) -> Option<u64> {
        self.signatures_of(witness).find_map(|bytes| {
            let (time, signature) = bytes.split_first_chunk()?;
            let time_s = u64::from_be_bytes(*time);
            let message = format!("cosignature/v1\ntime {time_s}\n{}", self.checkpoint);
            witness.has_signed(&message, signature).then_some(time_s)
        })
    }
}
