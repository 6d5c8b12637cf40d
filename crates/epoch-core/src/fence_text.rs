//! A fence as one text, and the fencing rule over it, for a resource that keeps its own fences.
//!
//! Invariant: a damaged text is an error, never "no fence". Otherwise a column that is too short
//! would admit every late write.

use std::fmt;
use std::str::FromStr;

use crate::certificate::Certificate;
use crate::decide::{FenceRank, rises};
use crate::encoding::sha256;
use crate::fence::Fence;
use crate::id::{Epoch, Incarnation, Position};
use crate::name::Scope;
use crate::refusal::Refusal;
use crate::text::canonical;

/// The length of every [`FenceText`], in ASCII characters.
pub const FENCE_TEXT_BYTES: usize = 86;

/// A fence in the form `INCARNATION:EPOCH:OWNER`. It is one text, so that no store can round the
/// epoch or compare its parts by other rules. Store it with `to_string`, and read it with `parse`.
///
/// - `INCARNATION` is the UUID in lower case.
/// - `EPOCH` has 16 digits, with leading zeros. So the first 53 characters sort as the fences do.
/// - `OWNER` distinguishes two grants of one epoch. It is the first 32 lower-case hex digits of the
///   SHA-256 of `{group} {term} {leader} {index} {offset}\n{grant}\n{sub}`. In a holderless
///   certificate, the last two are empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FenceText {
    incarnation: Incarnation,
    epoch: Epoch,
    owner: u128,
}

/// A stored text is not a [`FenceText`]. The resource must fail the write.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the stored fence {text:?} is damaged: it has {len} bytes, and must be the {FENCE_TEXT_BYTES} \
     characters INCARNATION:EPOCH:OWNER that `admit` returned; check that the store does not cut, \
     pad or convert the text"
)]
pub struct FenceTextError {
    /// The input, cut to 128 characters.
    text: String,
    len: usize,
}

impl FenceText {
    /// The fence's incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The fence's epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }
}

impl From<&Fence> for FenceText {
    fn from(fence: &Fence) -> Self {
        let Position {
            group,
            term,
            leader,
            index,
            offset,
        } = fence.position;
        let grant = match &fence.grant {
            Some(grant) => format!("{}\n{}", grant.hash, grant.holder.as_str()),
            None => "\n".to_owned(),
        };
        let digest = sha256(format!("{group} {term} {leader} {index} {offset}\n{grant}"));
        let first_half = digest.into_iter().take(size_of::<u128>());
        Self {
            incarnation: fence.incarnation,
            epoch: fence.epoch,
            owner: first_half.fold(0, |owner, byte| (owner << 8) | u128::from(byte)),
        }
    }
}

impl fmt::Display for FenceText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let epoch = self.epoch.get();
        write!(f, "{}:{epoch:016}:{:032x}", self.incarnation, self.owner)
    }
}

impl FromStr for FenceText {
    type Err = FenceTextError;
    fn from_str(text: &str) -> Result<Self, FenceTextError> {
        let parse = || {
            let mut parts = text.split(':');
            let fence = Self {
                incarnation: parts.next()?.parse().ok()?,
                epoch: parts.next()?.parse().ok()?,
                owner: u128::from_str_radix(parts.next()?, 16).ok()?,
            };
            canonical(fence, text)
        };
        parse().ok_or_else(|| FenceTextError {
            text: text.chars().take(128).collect(),
            len: text.len(),
        })
    }
}

/// Decides whether to admit a write, and returns the fence to store with it. Reading `stored`,
/// storing the result and the write itself must be one atomic step.
///
/// `scope` must come from the resource, never from the certificate. `stored` is `None` before the
/// scope's first write. For intents and revisions, use [`decide()`](crate::decide()).
///
/// # Errors
/// The certificate is for another scope, is below the fence, shares the fence's epoch with another
/// grant, or has no holder.
pub fn admit(
    scope: &Scope,
    stored: Option<&FenceText>,
    certificate: &Certificate,
) -> Result<FenceText, Refusal> {
    let fence = admit_barrier(scope, stored, certificate)?;
    match certificate.grant() {
        Some(_) => Ok(fence),
        None => Err(Refusal::Holderless),
    }
}

/// Like [`admit`], for a barrier. Accepts a holderless certificate too.
///
/// # Errors
/// The certificate is for another scope, is below the fence, or shares the fence's epoch with
/// another grant.
pub fn admit_barrier(
    scope: &Scope,
    stored: Option<&FenceText>,
    certificate: &Certificate,
) -> Result<FenceText, Refusal> {
    let presented = FenceText::from(certificate.fence());
    let stored = stored.map(|stored| FenceRank {
        incarnation: stored.incarnation,
        epoch: stored.epoch,
        is_same_grant: *stored == presented,
    });
    rises(scope, stored, certificate)?;
    Ok(presented)
}
