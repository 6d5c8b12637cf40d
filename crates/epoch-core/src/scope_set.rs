//! A set of scopes, of which a worker wants any one.

use std::fmt;
use std::sync::Arc;

use crate::encoding::sha256;
use crate::name::{NameError, Scope};

/// The most scopes in a set.
pub const SCOPE_SET_MAX: usize = 1_024;
/// The most bytes in a set's names, without their common prefix. With it, an acquire fits in a
/// request of 64 KiB.
const NAMES_BYTES_MAX: usize = 48 << 10;
/// The most bytes in a set's whole scopes. Without it, a short request with a long prefix would take
/// a hundred times its size in memory.
const SCOPES_BYTES_MAX: usize = 128 << 10;

/// Why a set of scopes was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ScopeSetError {
    /// The set has no scope.
    #[error("the set of scopes is empty; give it 1 to {SCOPE_SET_MAX} scopes")]
    Empty,
    /// The set has too many scopes.
    #[error("the set has more than {SCOPE_SET_MAX} scopes; divide it into smaller sets")]
    TooMany,
    /// The set's names are too long.
    #[error(
        "the set's scopes have {whole_bytes} bytes, and {bytes} without their common prefix, but at \
         most {SCOPES_BYTES_MAX} and {NAMES_BYTES_MAX} are allowed; use fewer or shorter names"
    )]
    TooLarge {
        /// The total length of the scopes.
        whole_bytes: usize,
        /// That length without their common prefix.
        bytes: usize,
    },
    /// One of the names is not a scope.
    #[error("in the set, a {0}")]
    Name(#[from] NameError),
}

/// 1 to 1,024 scopes. Their order and repetitions do not matter. A clone shares the scopes.
///
/// ```
/// use epoch_core::ScopeSet;
///
/// let sandboxes = ScopeSet::parse((1..=50).map(|number| format!("sandboxes/{number}")))?;
/// assert!(sandboxes.contains(&"sandboxes/7".parse()?));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct ScopeSet(Arc<Members>);

struct Members {
    /// In byte order, without repetitions.
    scopes: Box<[Scope]>,
    first: Scope,
    /// The length of the longest prefix that all scopes share. It ends at a character's boundary.
    prefix_bytes: usize,
    digest: [u8; 32],
}

impl ScopeSet {
    /// Makes a set. It stops reading `scopes` at the first one beyond the limit.
    ///
    /// # Errors
    /// The set is empty, or exceeds a limit.
    pub fn new(scopes: impl IntoIterator<Item = Scope>) -> Result<Self, ScopeSetError> {
        Self::collect(scopes.into_iter().map(Ok))
    }

    /// Parses each name as a scope, and makes a set of them.
    ///
    /// # Errors
    /// A name is not a scope, or the set is empty or exceeds a limit.
    pub fn parse(names: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, ScopeSetError> {
        Self::collect(names.into_iter().map(|name| Scope::parse(name.as_ref())))
    }

    /// Parses the form on the wire and on disk: each scope is `prefix` followed by one of `names`.
    #[doc(hidden)]
    pub fn from_parts(prefix: &str, names: &[String]) -> Result<Self, ScopeSetError> {
        if names.len() > SCOPE_SET_MAX {
            return Err(ScopeSetError::TooMany);
        }
        let mut text = prefix.to_owned();
        Self::collect(names.iter().map(|name| {
            text.truncate(prefix.len());
            text.push_str(name);
            Scope::parse(&text)
        }))
    }

    fn collect(
        parsed: impl Iterator<Item = Result<Scope, NameError>>,
    ) -> Result<Self, ScopeSetError> {
        let mut scopes: Vec<Scope> = Vec::new();
        // Clients send the names in order, so each search usually ends at the first comparison.
        for scope in parsed {
            let scope = scope?;
            match scopes.last().is_none_or(|last| *last < scope) {
                true => scopes.push(scope),
                false => {
                    if let Err(place) = scopes.binary_search(&scope) {
                        scopes.insert(place, scope);
                    }
                }
            }
            if scopes.len() > SCOPE_SET_MAX {
                return Err(ScopeSetError::TooMany);
            }
        }
        let (first, last) = (scopes.first().zip(scopes.last())).ok_or(ScopeSetError::Empty)?;
        // In byte order, the first and the last scope share the least.
        let pairs = first.as_str().chars().zip(last.as_str().chars());
        let shared = pairs.take_while(|(one, other)| one == other);
        let prefix_bytes: usize = shared.map(|(one, _)| one.len_utf8()).sum();
        let whole_bytes: usize = scopes.iter().map(|scope| scope.as_str().len()).sum();
        let bytes = whole_bytes - prefix_bytes * scopes.len();
        if whole_bytes > SCOPES_BYTES_MAX || bytes > NAMES_BYTES_MAX {
            return Err(ScopeSetError::TooLarge { whole_bytes, bytes });
        }
        // No scope has a line break, so different sets give different texts.
        let texts: Vec<&str> = scopes.iter().map(Scope::as_str).collect();
        Ok(Self(Arc::new(Members {
            first: first.clone(),
            prefix_bytes,
            digest: sha256(texts.join("\n").as_bytes()),
            scopes: scopes.into(),
        })))
    }

    /// The scopes, in byte order.
    #[must_use]
    pub fn scopes(&self) -> &[Scope] {
        &self.0.scopes
    }

    /// The first scope in byte order.
    #[must_use]
    pub fn first(&self) -> &Scope {
        &self.0.first
    }

    /// Whether the set has this scope.
    #[must_use]
    pub fn contains(&self, scope: &Scope) -> bool {
        self.0.scopes.binary_search(scope).is_ok()
    }

    /// The longest text that every scope begins with.
    #[doc(hidden)]
    #[must_use]
    pub fn prefix(&self) -> &str {
        self.first().as_str().split_at(self.0.prefix_bytes).0
    }

    /// What follows the [prefix](Self::prefix) in each scope.
    #[doc(hidden)]
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let scopes = self.0.scopes.iter();
        scopes.map(|scope| scope.as_str().split_at(self.0.prefix_bytes).1)
    }

    /// The SHA-256 of the scopes, joined by line breaks. It names the set in a cluster's state.
    #[doc(hidden)]
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        self.0.digest
    }
}

impl PartialEq for ScopeSet {
    fn eq(&self, other: &Self) -> bool {
        self.0.digest == other.0.digest
    }
}

impl Eq for ScopeSet {}

impl std::hash::Hash for ScopeSet {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.0.digest.hash(state);
    }
}

/// Names the set briefly, for messages: `sandboxes/1 and 49 more`.
impl fmt::Display for ScopeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.scopes().len() - 1 {
            0 => write!(f, "{}", self.first()),
            more => write!(f, "{} and {more} more", self.first()),
        }
    }
}

impl fmt::Debug for ScopeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ScopeSet({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_repetitions_do_not_matter() {
        let set = ScopeSet::parse(["p/2", "p/10", "p/2", "p/1"]).unwrap();
        assert_eq!(set, ScopeSet::parse(["p/1", "p/10", "p/2"]).unwrap());
        assert_ne!(set, ScopeSet::parse(["p/1", "p/102"]).unwrap());
        assert_eq!(set.prefix(), "p/");
        assert_eq!(set.names().collect::<Vec<_>>(), ["1", "10", "2"]);
        assert_eq!(set.to_string(), "p/1 and 2 more");
    }

    #[test]
    fn the_prefix_never_splits_a_character() {
        for names in [&["aé", "aè"][..], &["a"], &["a", "ab"], &["a", "b"]] {
            let set = ScopeSet::parse(names).unwrap();
            let parts: Vec<_> = set.names().map(str::to_owned).collect();
            assert_eq!(ScopeSet::from_parts(set.prefix(), &parts), Ok(set));
        }
    }

    #[test]
    fn a_set_beyond_a_limit_is_refused() {
        let numbered = |count: usize, prefix: usize, width: usize| {
            let prefix = "p".repeat(prefix);
            ScopeSet::parse((0..count).map(|number| format!("{prefix}{number:<width$}")))
        };
        assert_eq!(numbered(0, 1, 1), Err(ScopeSetError::Empty));
        assert_eq!(numbered(1_024, 80, 48).unwrap().scopes().len(), 1_024);
        assert_eq!(numbered(usize::MAX, 1, 1), Err(ScopeSetError::TooMany));
        for (prefix, width) in [(1, 49), (81, 48)] {
            let whole_bytes = 1_024 * (prefix + width);
            let bytes = 1_024 * width;
            let too_large = ScopeSetError::TooLarge { whole_bytes, bytes };
            assert_eq!(numbered(1_024, prefix, width), Err(too_large));
        }
        let repeated = ScopeSet::from_parts("p", &vec![String::new(); 1_025]);
        assert_eq!(repeated, Err(ScopeSetError::TooMany));
        let error = ScopeSet::parse(["a", ""]).unwrap_err().to_string();
        assert_eq!(
            error,
            "in the set, a scope is empty; give it 1 to 512 bytes"
        );
    }
}
