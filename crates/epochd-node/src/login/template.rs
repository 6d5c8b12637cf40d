//! A template for a principal, with `{claim}` placeholders. Different claim values never give the same
//! principal, because each placeholder except the last must be followed by a separator, and a claim's
//! value must not contain the separator that follows it.

use epoch_core::{NameError, Principal};
use serde_json::Value;

use crate::login::claims::{claim, claim_text, shown};

const SEPARATORS: [char; 2] = [':', '/'];

/// Why a rule's principal is not a valid template.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum PrincipalTemplateError {
    #[error("write each claim in one pair of braces, as in {{sub}}")]
    Braces,
    #[error("put : or / between two claims, or two workloads could get the same name")]
    NoSeparator,
}

/// Why a token's claims give no principal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum UnfitPrincipal {
    #[error(transparent)]
    Template(#[from] PrincipalTemplateError),
    #[error("its claim {claim} is {value} (a nested claim is written /outer/inner)")]
    NoText { claim: String, value: String },
    #[error("its claim {claim} is {value}, which contains the separator {separator}")]
    Separator {
        claim: String,
        value: String,
        separator: char,
    },
    #[error(transparent)]
    Name(#[from] NameError),
}

pub(crate) struct PrincipalTemplate<'a> {
    start: &'a str,
    /// Each claim's name, and the text after it.
    claims: Vec<(&'a str, &'a str)>,
}

impl<'a> PrincipalTemplate<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, PrincipalTemplateError> {
        let mut pieces = text.split('{');
        let start = pieces
            .next()
            .filter(|start| !start.contains('}'))
            .ok_or(PrincipalTemplateError::Braces)?;
        let claims = pieces.map(|piece| {
            let (name, after) = piece.split_once('}')?;
            (!name.trim().is_empty() && !after.contains('}')).then_some((name.trim(), after))
        });
        let claims: Vec<_> = claims
            .collect::<Option<_>>()
            .ok_or(PrincipalTemplateError::Braces)?;
        let mut inner = claims.iter().rev().skip(1);
        if !inner.all(|(_, after)| after.starts_with(SEPARATORS)) {
            return Err(PrincipalTemplateError::NoSeparator);
        }
        Ok(Self { start, claims })
    }

    pub(crate) fn fill(&self, claims: &Value) -> Result<Principal, UnfitPrincipal> {
        let mut principal = self.start.to_owned();
        for (number, (name, after)) in (1..).zip(&self.claims) {
            let value = claim(claims, name);
            let Some(text) = claim_text(value).filter(|text| !text.is_empty()) else {
                return Err(UnfitPrincipal::NoText {
                    claim: (*name).to_owned(),
                    value: shown(value),
                });
            };
            let is_last = number == self.claims.len();
            if !is_last
                && let Some(separator) = after.chars().next()
                && text.contains(separator)
            {
                return Err(UnfitPrincipal::Separator {
                    claim: (*name).to_owned(),
                    value: shown(value),
                    separator,
                });
            }
            principal.extend([&*text, after]);
        }
        Principal::parse(&principal).map_err(UnfitPrincipal::Name)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn different_claims_never_give_the_same_principal() {
        let template = PrincipalTemplate::parse("r:{a}/{ /b.c/d }").unwrap();
        let fill = |a: Value, d: &str| template.fill(&json!({"a": a, "b.c": {"d": d}}));
        assert_eq!(fill(json!("x"), "y/z").unwrap().as_str(), "r:x/y/z");
        assert_eq!(fill(json!(7), "{a}").unwrap().as_str(), "r:7/{a}");
        for unfit in [
            json!("x/y"),
            json!(""),
            json!(["x"]),
            json!(1e30),
            json!("\n"),
        ] {
            fill(unfit, "z").unwrap_err();
        }
        for text in ["r:{a}{b}", "r:{a}-{b}", "r:{a", "r:a}", "r:{}", "r:{{a}}"] {
            assert!(PrincipalTemplate::parse(text).is_err(), "{text}");
        }
    }
}
