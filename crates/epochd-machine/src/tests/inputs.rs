//! The validated types that commands are made of.

use epoch_core::Reason;

use super::machine::{scope, verbs};
use crate::{
    AuditTarget, CommandError, LABEL_BYTES_MAX, LabelError, PREFIX_BYTES_MAX, Prefix, PrefixError,
    SCOPES_MAX, Scopes, ScopesError, TARGET_BYTES_MAX, TokenLabel, Verb, Verbs, VerbsError,
};

#[test]
fn an_acquire_takes_1_to_64_distinct_scopes() {
    let named = |count: usize| {
        (0..count)
            .map(|n| scope(&n.to_string()))
            .collect::<Vec<_>>()
    };
    assert_eq!(Scopes::new(named(0)), Err(ScopesError::Count(0)));
    let over = SCOPES_MAX + 1;
    assert_eq!(Scopes::new(named(over)), Err(ScopesError::Count(over)));
    assert_eq!(Scopes::new(named(SCOPES_MAX)).unwrap().iter().len(), 64);
    let twice = vec![scope("b"), scope("a"), scope("b")];
    assert_eq!(Scopes::new(twice), Err(ScopesError::Twice("b".to_owned())));
}

#[test]
fn verbs_are_never_empty_and_round_trip_as_bits_and_names() {
    for bits in 1..=31 {
        let some = Verbs::from_bits(bits).unwrap();
        assert_eq!((some.bits(), verbs(&some.to_string())), (bits, some));
        assert_eq!(Verbs::new(some.iter()), Ok(some));
    }
    for bits in [0, 32, 33, 256, 257, u32::MAX] {
        assert_eq!(Verbs::from_bits(bits), Err(VerbsError));
    }
    assert_eq!(Verbs::new([]), Err(VerbsError));
    assert_eq!(
        Verbs::ALL.to_string(),
        "acquire,read,revoke,operate,metrics"
    );
    assert_eq!(Verb::parse("Acquire"), None);
}

#[test]
fn prefixes_and_labels_are_checked() {
    assert!(Prefix::parse(&"p".repeat(PREFIX_BYTES_MAX)).is_ok());
    let long = "p".repeat(PREFIX_BYTES_MAX + 1);
    assert_eq!(Prefix::parse(&long), Err(PrefixError::TooLong(513)));
    let control = Err(PrefixError::ControlCharacter('\n'));
    assert_eq!(Prefix::parse("a\n"), control);
    assert_eq!(Prefix::parse(""), Ok(Prefix::default()));

    assert!(TokenLabel::parse(&"l".repeat(LABEL_BYTES_MAX)).is_ok());
    assert!(TokenLabel::parse("A-z.0_9").is_ok());
    for bad in ["", "a b", "a/b", "\u{e9}", &"l".repeat(LABEL_BYTES_MAX + 1)] {
        assert_eq!(TokenLabel::parse(bad), Err(LabelError), "{bad:?}");
    }
}

#[test]
fn a_long_audit_target_is_truncated() {
    let most = "t".repeat(TARGET_BYTES_MAX);
    assert_eq!(AuditTarget::cut(&most).as_str(), most);
    for long in [format!("{most}t"), "\u{e9}".repeat(TARGET_BYTES_MAX)] {
        let cut = AuditTarget::cut(&long);
        let kept = cut.as_str().strip_suffix('\u{2026}').unwrap();
        assert!(long.starts_with(kept) && kept.len() > TARGET_BYTES_MAX - 6);
        assert!(cut.as_str().len() <= TARGET_BYTES_MAX);
    }
}

#[test]
fn a_denial_names_neither_scope_nor_holder() {
    let refusal = CommandError::PermissionDenied;
    assert_eq!(refusal.reason(), Reason::PermissionDenied);
    assert_eq!(refusal.epoch(), None);
    assert_eq!(
        refusal.to_string(),
        "this is not permitted; ask an operator for the permission"
    );
}
