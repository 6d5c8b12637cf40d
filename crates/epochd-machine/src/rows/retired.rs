//! Retired signing keys. A retired key can never be offered again, and its node erases it.
//! A root key that was replaced is recorded here too.

use epoch_core::{BUNDLE_KEYS_MAX, KeyId};

use crate::{LoadError, Loader, RowHasher, RowKind, State, keyed_row, stored_struct};

/// How many retired keys are remembered: more than a bundle can hold.
pub const RETIRED_KEPT: usize = if cfg!(test) { 40 } else { 1_024 };
const _: () = assert!(RETIRED_KEPT > BUNDLE_KEYS_MAX);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RetiredRow {
    pub(crate) kid: KeyId,
    /// When the key retires, in milliseconds of replicated time. For a removed node's key, this is
    /// the future time at which the key's last certificate will have expired.
    pub(crate) time_ms: u64,
}

stored_struct!(RetiredRow as RetiredRow { kid, time_ms });

impl RowKind for RetiredRow {
    keyed_row!(RetiredRow, |row| -> KeyId { row.kid });
    type Index = ();
    const SURVIVES_RESTORE: bool = false;

    fn key_bytes(kid: &KeyId) -> Vec<u8> {
        [&[6, 8][..], kid.as_bytes()].concat()
    }

    fn hash(&self, kid: &KeyId, hasher: &mut RowHasher) {
        hasher
            .bytes(&[4, 8])
            .bytes(kid.as_bytes())
            .u64(self.time_ms);
    }

    fn load(self, kid: KeyId, loader: &mut Loader) -> Result<(), LoadError> {
        let retired = &mut loader.state.rows.retired;
        LoadError::unless(retired.len() < RETIRED_KEPT, "too many retired keys")?;
        retired.put_new(kid, self)
    }
}

impl State {
    /// Whether a key has left the bundle, or is to leave with the next one.
    #[must_use]
    pub fn is_retired(&self, kid: KeyId) -> bool {
        self.rows
            .retired
            .get(&kid)
            .is_some_and(|row| row.time_ms <= self.now_ms)
    }

    /// Whether a key is retired, or will be because its node was removed.
    pub(crate) fn signs_no_more(&self, kid: KeyId) -> bool {
        self.rows.retired.contains_key(&kid)
    }

    /// Retires a key at `time_ms`. If the key is retired twice, the earlier time counts.
    pub(crate) fn retire(&mut self, kid: KeyId, time_ms: u64) {
        let known = self.rows.retired.get(&kid);
        if known.is_some_and(|known| known.time_ms <= time_ms) {
            return;
        }
        if known.is_none() && self.rows.retired.len() >= RETIRED_KEPT {
            // Forgetting a key that is still in the bundle would bring it back into use.
            let in_bundle = |kid| {
                self.bundle()
                    .is_some_and(|current| current.bundle().find(kid).is_some())
            };
            let gone = self.rows.retired.values().filter(|row| !in_bundle(row.kid));
            if let Some((_, oldest)) = gone.map(|row| (row.time_ms, row.kid)).min() {
                self.rows.retired.remove(&oldest);
            }
        }
        self.rows.retired.put(kid, RetiredRow { kid, time_ms });
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_row, verifying};

    pub(crate) fn sample() -> AnyRow {
        let kid = verifying(2).id();
        let time_ms = 1_799_999_999_999;
        AnyRow::Retired(kid, RetiredRow { kid, time_ms })
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "6a290a2069506d6a92ddd7549454a20c1897cfcce103b8dd2c5dc9b32503554fefec284510ff9ff1\
             c2b134",
            "060869506d6a92ddd7549454a20c1897cfcce103b8dd2c5dc9b32503554fefec2845",
            "53ff4bfb10a770cfa2915ee019eb5f57",
        );
    }
}
