//! Identity rules map the JWTs of an outside issuer to the principals that they authenticate.
//!
//! The state machine checks only the size of a rule's texts. The node interprets the texts, and
//! decides whether a new rule is safe. That way, a later version with stricter checks can still
//! read old rows.

use std::fmt;
use std::sync::Arc;

use crate::map::{Direct, MapKey};
use crate::{
    Format, LoadError, Loader, RowHasher, RowKind, Rule, State, Stored, keyed_row, stored_struct,
    stored_value,
};

/// The maximum number of identity rules. All of them fit into one reply.
pub const RULES_MAX: usize = if cfg!(test) { 4 } else { 512 };
/// The maximum number of claims that a rule matches, besides audience and subject.
pub const RULE_CLAIMS_MAX: usize = 8;
/// Longest text of a rule or a key, in bytes.
pub const IDENTITY_TEXT_BYTES_MAX: usize = 256;

/// A text of a rule or a key: 1 to 256 bytes, without control characters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdentityText(Arc<str>);

/// Why a part of a rule, an issuer or a key was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum IdentityBoundError {
    /// See [`IdentityText`].
    #[error("give 1 to {IDENTITY_TEXT_BYTES_MAX} bytes, without control characters")]
    Text,
    /// A list is too long.
    #[error("{len} are too many; at most {max} are allowed")]
    List {
        /// The list's length.
        len: usize,
        /// The limit.
        max: usize,
    },
}

impl IdentityText {
    /// Checks length and characters.
    ///
    /// # Errors
    /// Fails if the text is empty or too long, or has a control character.
    pub fn parse(text: &str) -> Result<Self, IdentityBoundError> {
        let fits = (1..=IDENTITY_TEXT_BYTES_MAX).contains(&text.len());
        let text = (fits && !text.contains(char::is_control)).then(|| Self(text.into()));
        text.ok_or(IdentityBoundError::Text)
    }

    /// The text as it was given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for IdentityText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl MapKey for IdentityText {
    type Search = Direct;
}

/// A list of at most `MAX` items.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BoundedList<T, const MAX: usize>(Arc<[T]>);

impl<T, const MAX: usize> BoundedList<T, MAX> {
    /// Checks the length.
    ///
    /// # Errors
    /// Fails if there are too many items.
    pub fn new(items: Vec<T>) -> Result<Self, IdentityBoundError> {
        match items.len() {
            len if len > MAX => Err(IdentityBoundError::List { len, max: MAX }),
            _ => Ok(Self(items.into())),
        }
    }
}

impl<T, const MAX: usize> Default for BoundedList<T, MAX> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T, const MAX: usize> std::ops::Deref for BoundedList<T, MAX> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<P, T: Stored<P>, const MAX: usize> Stored<Vec<P>> for BoundedList<T, MAX> {
    fn store(&self) -> Vec<P> {
        self.iter().map(T::store).collect()
    }

    fn parse_stored(stored: Vec<P>) -> Result<Self, crate::DecodeError> {
        Self::new(Stored::parse_stored(stored)?).map_err(crate::invalid)
    }
}

/// A claim that a token must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimMatch {
    /// A top-level name, or a JSON pointer.
    pub claim: IdentityText,
    /// The pattern that the claim's value must match.
    pub value: IdentityText,
}

/// A rule that maps matching JWTs to a principal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityRule {
    /// The rule's unique name.
    pub name: IdentityText,
    /// The tokens' `iss`.
    pub issuer: IdentityText,
    /// A value that the tokens' `aud` must contain.
    pub audience: IdentityText,
    /// The pattern that the tokens' `sub` must match.
    pub subject: IdentityText,
    /// Further claims, which must all match.
    pub claims: BoundedList<ClaimMatch, RULE_CLAIMS_MAX>,
    /// A template for the principal's name, in which `{claim}` is replaced by that claim's value.
    pub principal: IdentityText,
}

stored_value!(
    IdentityText as String,
    |text| text.as_str().into(),
    |text| Self::parse(&text)
);
stored_struct!(ClaimMatch as ClaimMatch { claim, value });
stored_struct!(IdentityRule as IdentityRuleRow { name, issuer, audience, subject, claims, principal });
stored_value!(Box<IdentityRule> as Option<crate::proto::IdentityRuleRow>, |rule| IdentityRule::store(rule), |stored| IdentityRule::parse_stored(stored).map(Self::new));

impl IdentityRule {
    /// Whether the rule's principal depends on a token's claims.
    #[must_use]
    pub fn builds_principals(&self) -> bool {
        self.principal.as_str().contains('{')
    }

    /// Whether the rule reserves `principal`. A rule that builds principals reserves all names that
    /// begin with the rule's name and a colon.
    #[must_use]
    pub fn reserves(&self, principal: &str) -> bool {
        let rest = principal.strip_prefix(self.name.as_str());
        self.builds_principals() && rest.is_some_and(|rest| rest.starts_with(':'))
    }
}

impl RowKind for IdentityRule {
    keyed_row!(IdentityRuleRow, |row| -> IdentityText { row.name.clone() });
    type Index = ();
    const SURVIVES_RESTORE: bool = true;

    fn key_bytes(name: &IdentityText) -> Vec<u8> {
        [&[6, 14], name.as_str().as_bytes()].concat()
    }

    fn hash(&self, name: &IdentityText, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 14]).length(self.claims.len());
        let texts = [
            name,
            &self.issuer,
            &self.audience,
            &self.subject,
            &self.principal,
        ];
        let claims = self
            .claims
            .iter()
            .flat_map(|condition| [&condition.claim, &condition.value]);
        for text in texts.into_iter().chain(claims) {
            hasher.text(text.as_str());
        }
    }

    fn load(self, name: IdentityText, loader: &mut Loader) -> Result<(), LoadError> {
        let rows = &mut loader.state.rows;
        LoadError::unless(
            rows.issuers.contains_key(&self.issuer),
            "a rule without its issuer",
        )?;
        rows.identity_rules.put_new(name, self)
    }

    fn check(state: &State) -> Result<(), LoadError> {
        LoadError::unless(
            state.rows.identity_rules.len() <= RULES_MAX,
            "too many identity rules",
        )
    }

    fn format(&self) -> Format {
        Rule::IDENTITY_RULES.since
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_fits, assert_invalid, assert_row};

    pub(crate) fn text(text: &str) -> IdentityText {
        IdentityText::parse(text).unwrap()
    }

    pub(crate) fn rule() -> IdentityRule {
        let claim = text("c");
        let value = text("v");
        IdentityRule {
            name: text("ci"),
            issuer: text("i"),
            audience: text("a"),
            subject: text("s"),
            claims: BoundedList::new(vec![ClaimMatch { claim, value }]).unwrap(),
            principal: text("p"),
        }
    }

    #[test]
    fn the_stored_form_never_changes() {
        let row = AnyRow::IdentityRule(text("ci"), rule());
        AnyRow::decode(&row.encode(), Format::SECOND).unwrap_err();
        assert_row(
            &row,
            "9a01180a0263691201691a01612201732a060a0163120176320170",
            "060e6369",
            "f54888916dcf14130d7899baedb09e2b",
        );
    }

    #[test]
    fn the_largest_rule_fits_a_row() {
        let long = || text(&"x".repeat(IDENTITY_TEXT_BYTES_MAX));
        let claim = long();
        let value = long();
        let claims = vec![ClaimMatch { claim, value }; RULE_CLAIMS_MAX];
        let rule = IdentityRule {
            name: long(),
            issuer: long(),
            audience: long(),
            subject: long(),
            claims: BoundedList::new(claims).unwrap(),
            principal: long(),
        };
        assert_fits(&AnyRow::IdentityRule(long(), rule));
        assert_invalid::<IdentityText, _>([String::new(), "a\0".to_owned(), "x".repeat(257)]);
        assert_invalid::<BoundedList<u8, 1>, _>([vec![1, 2]]);
    }
}
