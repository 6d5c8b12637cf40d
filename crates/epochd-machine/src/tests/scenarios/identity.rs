//! The scripts' commands for identity rules and issuers' keys.

use super::language::ScriptLine;
use crate::commands::{PutIdentityRule, PutIssuerKeys, RemoveIdentityRule};
use crate::rows::identity_rule::tests::{rule, text};
use crate::rows::issuer::tests::issuer;
use crate::rows::issuer_key::tests::key;
use crate::tests::CheckResult;
use crate::{Command, IdentityRule, IssuerKeys, IssuerSource, State, TokenIssuer};

pub(super) fn command(line: &mut ScriptLine<'_>) -> CheckResult<Command> {
    let name = text(line.word("a name")?);
    let by = line.by()?;
    let ids = line.optional("keys");
    let keys = ids.iter().flat_map(|ids| ids.split(',')).map(key);
    let keys = IssuerKeys::new(keys.collect()).unwrap();
    Ok(match line.verb {
        "put-rule" => {
            let source = ids.map(|_| issuer("i", 0).source);
            let issuer = text(line.required("issuer")?);
            let principal = text(line.required("as")?);
            let rule = Box::new(IdentityRule {
                name,
                issuer,
                principal,
                ..rule()
            });
            PutIdentityRule {
                by,
                rule,
                source,
                keys,
            }
            .into()
        }
        "remove-rule" => RemoveIdentityRule { by, name }.into(),
        _ => {
            let source = IssuerSource::default();
            let issuer = TokenIssuer { name, source };
            PutIssuerKeys { issuer, keys }.into()
        }
    })
}

pub(super) fn issuers(state: &State) -> Vec<String> {
    let known = state.identity();
    let line = |TokenIssuer { name, .. }: &TokenIssuer| {
        let rules = known.rules().filter(|rule| rule.issuer == *name);
        let rules = rules
            .map(|rule| rule.name.as_str())
            .collect::<Vec<_>>()
            .join(",");
        let ids = known.keys(name).flat_map(|key| &key.id);
        let ids = ids.map(ToString::to_string).collect::<Vec<_>>().join(",");
        format!("{name} rules={rules} keys={ids}")
    };
    known.issuers().map(line).collect()
}
