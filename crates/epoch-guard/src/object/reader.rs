//! Who reads: a grant's holder, or a program that writes nothing back.

use epoch_core::{Certificate, Scope};

/// The first argument of a read: a `&Certificate`, or [`Unfenced`].
///
/// A read with a certificate first raises its scope's fence, and is refused as a barrier is.
/// Otherwise the previous holder could still change what was read, and the reader's next write
/// would erase that change.
#[diagnostic::on_unimplemented(
    message = "a read takes the grant's `&Certificate`, so that it raises the fence first, or \
               `Unfenced(&scope)` (upgrade step \"Name the barriers\" in the changelog of 0.3.0)"
)]
pub trait Reader: Copy + Send + Sync {
    /// The scope whose objects are read.
    fn scope(&self) -> &Scope;

    /// The certificate that raises the fence before the read.
    fn barrier(&self) -> Option<&Certificate>;
}

/// A read without a grant. Base no write on it: a replaced holder may still change the objects.
#[derive(Debug, Clone, Copy)]
pub struct Unfenced<'a>(pub &'a Scope);

impl Reader for &Certificate {
    fn scope(&self) -> &Scope {
        Certificate::scope(self)
    }

    fn barrier(&self) -> Option<&Certificate> {
        Some(self)
    }
}

impl Reader for Unfenced<'_> {
    fn scope(&self) -> &Scope {
        self.0
    }

    fn barrier(&self) -> Option<&Certificate> {
        None
    }
}
