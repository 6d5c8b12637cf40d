//! A guarded write and its result.

use epoch_core::{Certificate, Intent, Scope};

/// The caller's certificate, in one of its forms.
#[derive(Debug, Clone, Copy)]
pub enum Presented<'a> {
    /// No certificate. The write is refused, and the refusal recorded.
    Nothing,
    /// A token, to be verified at the time of the write.
    Token(&'a str),
    /// A certificate that the caller has already verified. Its expiry is not checked again.
    Verified(&'a Certificate),
}

impl<'a> From<&'a str> for Presented<'a> {
    fn from(token: &'a str) -> Self {
        Self::Token(token)
    }
}

impl<'a> From<&'a Certificate> for Presented<'a> {
    fn from(certificate: &'a Certificate) -> Self {
        Self::Verified(certificate)
    }
}

impl<'a> From<Option<&'a str>> for Presented<'a> {
    fn from(token: Option<&'a str>) -> Self {
        token.map_or(Self::Nothing, Self::Token)
    }
}

/// One guarded write.
#[derive(Debug, Clone, Copy)]
pub struct Write<'a> {
    /// The resource's scope. It must come from the resource's own mapping, never from the
    /// certificate.
    pub scope: &'a Scope,
    /// The caller's certificate.
    pub certificate: Presented<'a>,
    /// The caller's intent. Without one, a retry writes a second time.
    pub intent: Option<&'a Intent>,
    /// The revision that the write is based on. `None` skips that check.
    pub expected_revision: Option<u64>,
    /// The time, in milliseconds since 1970.
    pub now_ms: u64,
}

/// A write that took effect, now or before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admitted {
    /// What the business write returned.
    pub outcome: Vec<u8>,
    /// The scope's revision after the write: the number of writes admitted in the scope.
    pub revision: u64,
    /// True if the intent took effect before, so nothing was written this time.
    pub replayed: bool,
}
