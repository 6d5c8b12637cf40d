//! The last known public keys of outside issuers. They are replicated, so that every node can verify
//! tokens during an issuer's outage, also after a restart.

use crate::{
    BoundedList, Format, IdentityText, LoadError, Loader, RowHasher, RowKind, Rule, State,
    keyed_row, stored_struct,
};

/// The maximum number of keys of one issuer. All of them fit into one batch.
pub const ISSUER_KEYS_MAX: usize = 64;

/// All keys of one issuer.
pub type IssuerKeys = BoundedList<IssuerKey, ISSUER_KEYS_MAX>;

/// An issuer's public key. Its fields follow the names in JOSE.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct IssuerKey {
    /// The key's `kid`.
    pub id: Option<IdentityText>,
    /// `RSA`, or the name of the key's curve.
    pub kind: IdentityText,
    /// The key's `alg`, if the issuer restricts it to one algorithm.
    pub algorithm: Option<IdentityText>,
    /// An RSA modulus of up to 8,192 bits, an uncompressed point, or an Ed25519 key.
    pub public: BoundedList<u8, 1_024>,
    /// An RSA exponent.
    pub exponent: BoundedList<u8, 8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IssuerKeyRow {
    issuer: IdentityText,
    /// The key's number, counted from 0 without gaps. Keys are numbered because their ids may be
    /// missing or repeated.
    number: u32,
    pub(crate) key: IssuerKey,
}

stored_struct!(IssuerKey as IssuerKey { id, kind, algorithm, public, exponent });
stored_struct!(IssuerKeyRow as IssuerKeyRow { issuer, number, key });

impl RowKind for IssuerKeyRow {
    keyed_row!(IssuerKeyRow, |row| -> (IdentityText, u32) {
        (row.issuer.clone(), row.number)
    });
    type Index = ();
    const SURVIVES_RESTORE: bool = true;

    fn key_bytes((issuer, number): &Self::Key) -> Vec<u8> {
        [
            &[6, 13],
            issuer.as_str().as_bytes(),
            &[0],
            &number.to_be_bytes(),
        ]
        .concat()
    }

    fn hash(&self, (issuer, number): &Self::Key, hasher: &mut RowHasher) {
        let key = &self.key;
        hasher.bytes(&[4, 13]).text(issuer.as_str()).u32(*number);
        for text in [key.id.as_ref(), Some(&key.kind), key.algorithm.as_ref()] {
            hasher.text(text.map_or("", IdentityText::as_str));
        }
        for bytes in [&*key.public, &*key.exponent] {
            hasher.length(bytes.len()).bytes(bytes);
        }
    }

    fn load(self, key: Self::Key, loader: &mut Loader) -> Result<(), LoadError> {
        let known = loader.state.identity();
        LoadError::unless(
            known.issuer(&self.issuer).is_some(),
            "a key without its issuer",
        )?;
        let count = known.keys(&self.issuer).count();
        let is_next = count < ISSUER_KEYS_MAX && usize::try_from(self.number) == Ok(count);
        LoadError::unless(is_next, "an issuer's keys are too many or out of order")?;
        loader.state.rows.issuer_keys.put_new(key, self)
    }

    fn format(&self) -> Format {
        Rule::IDENTITY_RULES.since
    }
}

impl State {
    pub(crate) fn replace_issuer_keys(&mut self, issuer: &IdentityText, keys: &[IssuerKey]) {
        let rows = &mut self.rows.issuer_keys;
        let mut keys = keys.iter().cloned();
        for number in (0..).take(ISSUER_KEYS_MAX) {
            let at = (issuer.clone(), number);
            let issuer = issuer.clone();
            match keys.next() {
                Some(key) => rows.put(
                    at,
                    IssuerKeyRow {
                        issuer,
                        number,
                        key,
                    },
                ),
                None => rows.remove(&at),
            };
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::rows::identity_rule::tests::text;
    use crate::tests::golden::assert_row;

    pub(crate) fn key(id: &str) -> IssuerKey {
        IssuerKey {
            id: Some(text(id)),
            kind: text("RSA"),
            algorithm: Some(text("RS256")),
            public: BoundedList::new(vec![9]).unwrap(),
            exponent: BoundedList::new(vec![3]).unwrap(),
        }
    }

    #[test]
    fn the_stored_form_never_changes() {
        let issuer = text("i");
        let number = 1;
        let key = key("k");
        let row = AnyRow::IssuerKey(
            (text("i"), 1),
            IssuerKeyRow {
                issuer,
                number,
                key,
            },
        );
        AnyRow::decode(&row.encode(), Format::SECOND).unwrap_err();
        assert_row(
            &row,
            "92011c0a016910011a150a016b12035253411a0552533235362201092a0103",
            "060d690000000001",
            "9f6370975caa71e84d428c7ef12f3596",
        );
    }
}
