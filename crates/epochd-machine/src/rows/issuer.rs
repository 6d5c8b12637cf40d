//! This table holds the outside issuers of JWTs, and the source of each issuer's keys. An issuer
//! has a row for as long as an identity rule names it.

use crate::map::OrdMap;
use crate::{
    BoundedList, Format, IdentityRule, IdentityText, IssuerKey, IssuerKeyRow, LoadError, Loader,
    RowHasher, RowKind, Rule, State, keyed_row, stored_struct,
};

/// The maximum number of issuers.
pub const ISSUERS_MAX: usize = if cfg!(test) { 2 } else { 32 };
/// Longest PEM text of an issuer's CAs, in bytes. That is about as much as fits into a row.
pub const ISSUER_CA_BYTES_MAX: usize = 5_800;

/// Where an issuer's keys come from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IssuerSource {
    /// Whether an operator supplied the keys. Otherwise the leader fetches them.
    pub is_fixed: bool,
    /// The CAs to trust in a fetch, as PEM. If it is empty, the system's CAs are trusted.
    pub ca: BoundedList<u8, ISSUER_CA_BYTES_MAX>,
}

/// An issuer that a rule names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenIssuer {
    /// The `iss` of the issuer's tokens.
    pub name: IdentityText,
    /// Where the issuer's keys come from.
    pub source: IssuerSource,
}

stored_struct!(IssuerSource as IssuerSource { is_fixed, ca });
stored_struct!(TokenIssuer as IssuerRow { name, source });

impl RowKind for TokenIssuer {
    keyed_row!(IssuerRow, |row| -> IdentityText { row.name.clone() });
    type Index = ();
    const SURVIVES_RESTORE: bool = true;

    fn key_bytes(name: &IdentityText) -> Vec<u8> {
        [&[6, 12], name.as_str().as_bytes()].concat()
    }

    fn hash(&self, name: &IdentityText, hasher: &mut RowHasher) {
        let IssuerSource { is_fixed, ca } = &self.source;
        hasher.bytes(&[4, 12]).text(name.as_str());
        hasher.flag(*is_fixed).length(ca.len()).bytes(ca);
    }

    fn load(self, name: IdentityText, loader: &mut Loader) -> Result<(), LoadError> {
        let issuers = &mut loader.state.rows.issuers;
        LoadError::unless(issuers.len() < ISSUERS_MAX, "too many issuers")?;
        issuers.put_new(name, self)
    }

    fn format(&self) -> Format {
        Rule::IDENTITY_RULES.since
    }
}

/// A state's rules, issuers and keys. The view is a cheap copy that shares the state's memory, so a
/// node can verify a signature without holding the state's lock.
#[derive(Debug, Clone)]
pub struct IdentityView {
    /// See [`State::identity_version`].
    pub version: u128,
    rules: OrdMap<IdentityText, IdentityRule>,
    issuers: OrdMap<IdentityText, TokenIssuer>,
    keys: OrdMap<(IdentityText, u32), IssuerKeyRow>,
}

impl IdentityView {
    /// All rules, by name.
    pub fn rules(&self) -> impl Iterator<Item = &IdentityRule> {
        self.rules.values()
    }

    /// All issuers, by name.
    pub fn issuers(&self) -> impl Iterator<Item = &TokenIssuer> {
        self.issuers.values()
    }

    /// The issuer of this name.
    #[must_use]
    pub fn issuer(&self, name: &IdentityText) -> Option<&TokenIssuer> {
        self.issuers.get(name)
    }

    /// An issuer's last known keys.
    pub fn keys(&self, issuer: &IdentityText) -> impl Iterator<Item = &IssuerKey> {
        let from = self.keys.iter_from(move |(owner, _)| owner >= issuer);
        let own = from.take_while(move |((owner, _), _)| owner == issuer);
        own.map(|(_, row)| &row.key)
    }
}

impl State {
    /// Returns the rules, issuers and keys as they are now.
    #[must_use]
    pub fn identity(&self) -> IdentityView {
        IdentityView {
            version: self.identity_version(),
            rules: OrdMap::clone(&self.rows.identity_rules),
            issuers: OrdMap::clone(&self.rows.issuers),
            keys: OrdMap::clone(&self.rows.issuer_keys),
        }
    }

    /// A hash of all rules and keys. While it is unchanged, checking a token against them gives the
    /// same result.
    #[must_use]
    pub fn identity_version(&self) -> u128 {
        let rows = &self.rows;
        rows.identity_rules.sum.wrapping_add(rows.issuer_keys.sum)
    }

    /// Removes an issuer with its keys, unless a rule names it.
    pub(crate) fn drop_unused_issuer(&mut self, issuer: &IdentityText) {
        if !self
            .rows
            .identity_rules
            .values()
            .any(|rule| rule.issuer == *issuer)
        {
            self.rows.issuers.remove(issuer);
            self.replace_issuer_keys(issuer, &[]);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::rows::identity_rule::tests::text;
    use crate::tests::golden::{assert_fits, assert_row};
    use crate::{AnyRow, IDENTITY_TEXT_BYTES_MAX};

    pub(crate) fn issuer(name: &str, ca_bytes: usize) -> TokenIssuer {
        let ca = BoundedList::new(vec![7; ca_bytes]).unwrap();
        let name = text(name);
        let source = IssuerSource { is_fixed: true, ca };
        TokenIssuer { name, source }
    }

    #[test]
    fn the_stored_form_never_changes() {
        let row = AnyRow::Issuer(text("i"), issuer("i", 1));
        AnyRow::decode(&row.encode(), Format::SECOND).unwrap_err();
        assert_row(
            &row,
            "8a010a0a016912050801120107",
            "060c69",
            "ddc47f61e153b95d9e36c29b4616bbb8",
        );
    }

    #[test]
    fn the_largest_issuer_fits_a_row() {
        let largest = issuer(&"i".repeat(IDENTITY_TEXT_BYTES_MAX), ISSUER_CA_BYTES_MAX);
        assert_fits(&AnyRow::Issuer(largest.name.clone(), largest));
    }
}
