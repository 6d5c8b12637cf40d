//! A principal with `{claim}` in it. Different values never give the same principal: a separator
//! follows each claim but the last, and that claim's value must not contain it.

use epoch_core::Principal;
use serde_json::Value;

use crate::jwt::{claim, claim_text};
use crate::refusal::shown;

const SEPARATORS: [char; 2] = [':', '/'];

pub(crate) struct PrincipalTemplate<'a> {
    start: &'a str,
    /// Each claim's name, and the text after it.
    claims: Vec<(&'a str, &'a str)>,
}

impl<'a> PrincipalTemplate<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, &'static str> {
        const BRACES: &str = "write each claim in one pair of braces, as in {sub}";
        let mut pieces = text.split('{');
        let start = pieces.next().filter(|it| !it.contains('}')).ok_or(BRACES)?;
        let claims = pieces.map(|piece| {
            let (name, after) = piece.split_once('}')?;
            (!name.trim().is_empty() && !after.contains('}')).then_some((name.trim(), after))
        });
        let claims: Vec<_> = claims.collect::<Option<_>>().ok_or(BRACES)?;
        let mut inner = claims.iter().rev().skip(1);
        if !inner.all(|(_, after)| after.starts_with(SEPARATORS)) {
            return Err("put : or / between two claims, or two workloads could get the same name");
        }
        Ok(Self { start, claims })
    }

    pub(crate) fn fill(&self, claims: &Value) -> Result<Principal, String> {
        let mut principal = self.start.to_owned();
        for (number, (name, after)) in (1..).zip(&self.claims) {
            let value = claim(claims, name);
            let unfit = || format!("its claim {name} is {}", shown(value));
            let text = claim_text(value).filter(|text| !text.is_empty());
            let text = text.ok_or_else(|| unfit() + " (a nested claim is written /outer/inner)")?;
            let separator = after.chars().next().filter(|_| number < self.claims.len());
            if let Some(separator) = separator.filter(|it| text.contains(*it)) {
                return Err(format!(
                    "{}, which contains the separator {separator}",
                    unfit()
                ));
            }
            principal.extend([&*text, after]);
        }
        Principal::parse(&principal).map_err(|error| error.to_string())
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
