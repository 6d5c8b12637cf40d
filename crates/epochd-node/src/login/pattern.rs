//! Patterns of subjects and claims. A `*` matches any text without a colon. At the end of a
//! pattern, it matches any text at all.
//!
//! Issuers separate a subject's fields by colons. If an inner `*` could span them, a name that the
//! workload chooses, such as a branch's, could imitate the fields after it.

pub(crate) fn matches(pattern: &str, text: &str) -> bool {
    let mut fields = text.split(':');
    let mut wanted = pattern.split(':');
    let all_match = wanted.all(|wanted| {
        fields
            .next()
            .is_some_and(|field| matches_field(wanted, field))
    });
    all_match && (pattern.ends_with('*') || fields.next().is_none())
}

fn matches_field(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = text
        .strip_prefix(start)
        .and_then(|rest| rest.strip_suffix(end));
    inner.is_some_and(|inner| {
        let mut pieces = middle.split('*');
        pieces
            .try_fold(inner, |left, piece| Some(left.split_once(piece)?.1))
            .is_some()
    })
}

/// Whether a subject's pattern names a complete owner, such as `acme` in `repo:acme/*`, before its
/// first `*`. The first part of a subject does not count as an owner: it is a kind, such as `repo:`,
/// that all of an issuer's customers share.
pub(crate) fn names_owner(pattern: &str) -> bool {
    let Some((fixed, _)) = pattern.split_once('*') else {
        return true;
    };
    // Kubernetes and AWS have kinds that consist of several words.
    let kind_words = match fixed.split(':').next() {
        Some("system") => 2,
        Some("arn") => 3,
        _ => 1,
    };
    let whole = fixed.rsplit([':', '/']).skip(1);
    whole.filter(|word| !word.is_empty()).count() > kind_words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_final_star_spans_colons() {
        for (pattern, text, expected) in [
            ("a:b", "a:b", true),
            ("a:b", "a:b:c", false),
            ("a:b", "a:bc", false),
            ("a:*", "a:b:c", true),
            ("a:*", "a", false),
            ("a/*:main", "a/b/c:main", true),
            ("a/*:main", "a/b:env:main", false),
            ("a*b*c", "a-b-c", true),
            ("a*b*c", "a-c", false),
            ("ab*ba", "aba", false),
        ] {
            assert_eq!(matches(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn a_star_needs_a_whole_owner_before_it() {
        for open in "* ** *:a r* repo:* repo:*/a repo:acme* spiffe://* system:serviceaccount:* arn:aws:iam::*".split(' ') {
            assert!(!names_owner(open), "{open}");
        }
        for owned in "a repo:acme/* spiffe://acme/* system:serviceaccount:a:w-*".split(' ') {
            assert!(names_owner(owned), "{owned}");
        }
    }
}
