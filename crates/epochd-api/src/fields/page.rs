//! Page tokens: where a list continues. They are opaque, so that no client relies on their form.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::{Principal, RequestId, Scope};
use epochd_machine::{SessionCursor, SessionKey};

use crate::error::{ApiError, Result};

/// The key of a page's last row, as text.
pub(crate) trait PageKey: Sized {
    fn to_text(&self) -> String;
    fn from_text(text: &str) -> Option<Self>;
}

/// Builds the token of the page that follows the row `last`.
pub(crate) fn encode(last: &impl PageKey) -> String {
    URL_SAFE_NO_PAD.encode(last.to_text())
}

/// Parses a page token into the key of the previous page's last row. Returns `None` for the first
/// page.
pub(crate) fn decode<K: PageKey>(token: Option<&str>) -> Result<Option<K>> {
    let Some(token) = token else { return Ok(None) };
    let bytes = URL_SAFE_NO_PAD.decode(token).ok();
    let key = bytes.and_then(|bytes| K::from_text(str::from_utf8(&bytes).ok()?));
    key.map(Some)
        .ok_or_else(|| ApiError::field("page", "it is not a next_page of an earlier answer"))
}

macro_rules! page_key_by_display {
    ($($key:ty),*) => {$(
        impl PageKey for $key {
            fn to_text(&self) -> String {
                self.to_string()
            }
            fn from_text(text: &str) -> Option<Self> {
                text.parse().ok()
            }
        }
    )*};
}

page_key_by_display!(Scope, Principal, u64);

impl PageKey for SessionKey {
    fn to_text(&self) -> String {
        format!("{}.{}", self.index, self.offset)
    }

    fn from_text(text: &str) -> Option<Self> {
        let (index, offset) = text.split_once('.')?;
        let index = index.parse().ok()?;
        let offset = offset.parse().ok()?;
        Some(Self { index, offset })
    }
}

impl PageKey for SessionCursor {
    fn to_text(&self) -> String {
        match self {
            Self::Grant(id, scope) => format!("g{}.{scope}", id.map_or(0, RequestId::get)),
            Self::Wait(id) => format!("w{id}"),
        }
    }

    fn from_text(text: &str) -> Option<Self> {
        if let Some(id) = text.strip_prefix('w') {
            return Some(Self::Wait(RequestId::new(id.parse().ok()?).ok()?));
        }
        let (id, scope) = text.strip_prefix('g')?.split_once('.')?;
        let id = match id.parse().ok()? {
            0 => None,
            id => Some(RequestId::new(id).ok()?),
        };
        Some(Self::Grant(id, scope.parse().ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that `text` is decoded and encoded unchanged. A page token must survive a rolling
    /// upgrade, so its text may not change.
    fn round_trip<K: PageKey>(text: &str) {
        let token = URL_SAFE_NO_PAD.encode(text);
        assert_eq!(encode(&decode::<K>(Some(&token)).unwrap().unwrap()), token);
    }

    #[test]
    fn page_tokens_round_trip_and_other_text_is_refused() {
        for text in ["g0.a.b", "g7.a.b", "w7"] {
            round_trip::<SessionCursor>(text);
        }
        round_trip::<SessionKey>("9.3");
        round_trip::<Scope>("a.b");
        for bad in ["", "!", "Zw", "dzA"].map(Some) {
            assert!(decode::<SessionCursor>(bad).is_err(), "{bad:?}");
            assert!(decode::<SessionKey>(bad).is_err(), "{bad:?}");
        }
    }
}
