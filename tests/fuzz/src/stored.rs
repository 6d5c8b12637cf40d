//! Inputs from files and from the log: keys, stored trust, settings and commands.

use std::borrow::Cow;
use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::{
    FENCE_TEXT_BYTES, FenceText, GrantHandle, KeySet, RootKey, Scope, ScopeSet, Trust, decode_text,
};
use epoch_guard::document;
use epoch_guard::object::Listing;
use epoch_guard::postgres::split_hosts;
use epoch_guard::proc_receive::Push;
use epoch_proto::{ClusterName, v1};
use epochd_machine::{Batch, Format};
use epochd_node::bootstrap::JoinToken;
use epochd_store::{BackupFolder, RealFs, readable};

use crate::world::{incarnation, pin};

/// A resource's trust file.
pub(crate) fn stored_trust(input: &[u8]) -> bool {
    let Ok(trust) = Trust::from_json(pin(), input) else {
        return false;
    };
    let again = Trust::from_json(pin(), trust.to_json().as_bytes());
    assert_eq!(again, Ok(trust));
    true
}

/// A list of pins.
pub(crate) fn pins(input: &[u8]) -> bool {
    let parse = |text: &str| text.parse::<epoch_core::Pins>().ok();
    let Some(pins) = str::from_utf8(input).ok().and_then(parse) else {
        return false;
    };
    assert!(pins.iter().all(|pin| pin.cluster == pins.cluster()));
    assert_eq!(parse(&pins.to_string()), Some(pins));
    true
}

/// A set of scopes: a prefix on the first line, and a name on each further one.
pub(crate) fn scope_set(input: &[u8]) -> bool {
    let text = str::from_utf8(input).unwrap_or_default();
    let mut lines = text.split('\n').map(str::to_owned);
    let sent = v1::ScopeSet {
        prefix: lines.next().unwrap_or_default(),
        names: lines.collect(),
    };
    let Ok(set) = ScopeSet::try_from(&sent) else {
        return false;
    };
    let whole = |name| format!("{}{name}", sent.prefix);
    let expected: BTreeSet<String> = sent.names.iter().map(whole).collect();
    assert!(set.scopes().iter().map(Scope::as_str).eq(&expected));
    assert_eq!(ScopeSet::try_from(&v1::ScopeSet::from(&set)), Ok(set));
    true
}

/// The root key's file.
pub(crate) fn root_key(input: &[u8]) -> bool {
    let Ok(key) = RootKey::from_json(input) else {
        return false;
    };
    let stored = key.to_json().expect("a key that was read");
    let again = RootKey::from_json(stored.as_bytes()).expect("what was written");
    assert_eq!(again.pin(), key.pin());
    assert_eq!(again.incarnation(), key.incarnation());
    true
}

/// A plain key set, as it is fetched.
pub(crate) fn key_set(input: &[u8]) -> bool {
    let Ok(keys) = KeySet::from_jwks(input) else {
        return false;
    };
    let again = KeySet::from_jwks(keys.to_jwks().to_string().as_bytes());
    assert_eq!(again.as_ref(), Ok(&keys));
    true
}

/// A PostgreSQL URL that may name several hosts.
pub(crate) fn database_url(input: &[u8]) -> bool {
    let Ok(Ok(urls)) = str::from_utf8(input).map(|url| split_hosts(url, "", "")) else {
        return false;
    };
    assert!(!urls.is_empty());
    for url in urls {
        assert_eq!(split_hosts(&url, "", "").map(|again| again.len()), Ok(1));
    }
    true
}

/// Decodes the input as a text file of any encoding, such as a token, a certificate or settings.
/// Only UTF-16 input counts as accepted.
pub(crate) fn text_file(input: &[u8]) -> bool {
    let Ok(Cow::Owned(text)) = decode_text(input) else {
        return false;
    };
    // Check that nothing but a byte-order mark was dropped.
    assert_eq!(input.len(), 2 + 2 * text.encode_utf16().count());
    true
}

/// The JSON within a join token.
pub(crate) fn join_token(input: &[u8]) -> bool {
    let text = format!("epochd-join-{}", URL_SAFE_NO_PAD.encode(input));
    let Ok(token) = JoinToken::parse(&text) else {
        return false;
    };
    assert_eq!(JoinToken::parse(&token.to_text()).ok(), Some(token));
    true
}

/// A resource's stored fence. Each fence has exactly one text.
pub(crate) fn fence_text(input: &[u8]) -> bool {
    let Ok(fence) = String::from_utf8_lossy(input).parse::<FenceText>() else {
        return false;
    };
    assert_eq!(input.len(), FENCE_TEXT_BYTES);
    assert_eq!(fence.to_string().as_bytes(), input);
    true
}

/// A grant's handle. The input is tried as the whole text, and as the JSON within it.
pub(crate) fn grant_handle(input: &[u8]) -> bool {
    let whole = String::from_utf8_lossy(input).parse::<GrantHandle>();
    let wrapped = format!("epochd-grant:{}", URL_SAFE_NO_PAD.encode(input));
    let Ok(handle) = whole.or_else(|_| wrapped.parse()) else {
        return false;
    };
    let text = handle.to_string();
    let is_shell_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"-_:".contains(&byte);
    assert!(text.bytes().all(is_shell_safe));
    assert_eq!(text.parse(), Ok(handle));
    true
}

/// The header that names a cluster.
pub(crate) fn cluster_name(input: &[u8]) -> bool {
    let Some(name) = str::from_utf8(input)
        .ok()
        .and_then(|text| text.parse::<ClusterName>().ok())
    else {
        return false;
    };
    assert_eq!(name.to_string().parse().ok(), Some(name));
    true
}

/// Uses the input as a file's name in the folder of scheduled backups. Pruning may remove the file
/// only if the name is a valid backup name.
pub(crate) fn backup_name(input: &[u8]) -> bool {
    let Some(name) = str::from_utf8(input)
        .ok()
        .filter(|text| !text.contains('/'))
    else {
        return false;
    };
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join(name);
    if std::fs::File::create_new(&path).is_err() {
        return false;
    }
    let backups = BackupFolder::new(RealFs::shared(), folder.path(), incarnation(), 1);
    let is_backup = !backups.times(u64::MAX).expect("a listing").is_empty();
    backups.prune(0, u64::MAX).expect("a removal");
    assert_eq!(path.exists(), !is_backup);
    is_backup
}

/// A log entry.
pub(crate) fn batch(input: &[u8]) -> bool {
    let Ok(batch) = Batch::decode(input, readable()) else {
        return false;
    };
    // Check that nothing was dropped. Only the lengths are compared, because fields may be in any
    // order.
    let again = batch.encoded().encode(Format::FIRST);
    assert_eq!(again.len(), input.len());
    assert!(Batch::decode(&again, readable()).is_ok_and(|again| again == batch));
    true
}

/// Parses an object store's pointer with its fence document. Encoding it again must give what was
/// read.
pub(crate) fn pointer(input: &[u8]) -> bool {
    let Ok(pointer) = document::parse::<Listing>(input) else {
        return false;
    };
    let name = document::stored_name(&pointer.state.scope);
    let is_plain = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    assert!(name.bytes().all(is_plain) && !name.starts_with('-') && name.len() < 100);
    let stored = serde_json::to_vec(&pointer).expect("JSON");
    assert_eq!(document::parse(&stored).ok(), Some(pointer));
    true
}

/// Parses a retention document, which holds the lifetime of intents and the floors. Encoding it
/// again must give what was read.
pub(crate) fn retention(input: &[u8]) -> bool {
    let Ok(retention) = document::parse::<document::Retention>(input) else {
        return false;
    };
    assert!(!retention.intent_age().is_zero());
    let stored = serde_json::to_vec(&retention).expect("JSON");
    assert_eq!(document::parse(&stored).ok(), Some(retention));
    true
}

/// Parses the input as a push, in the form in which the hook receives it. The ids and ref names
/// that the hook passes on to git must not contain a character that ends a word or a line.
pub(crate) fn proc_receive(mut input: &[u8]) -> bool {
    let Ok(push) = Push::receive(&mut input, &mut Vec::new()) else {
        return false;
    };
    for update in &push.updates {
        let mut ids = update.old.iter().chain(&update.new);
        assert!(ids.all(|id| id.bytes().all(|byte| byte.is_ascii_hexdigit())));
        assert!(!update.name.contains([' ', '\n', '\0']));
    }
    push.answer(&mut Vec::new(), None).is_ok()
}
