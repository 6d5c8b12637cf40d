//! Storing the keys that the leader has fetched from an issuer.

use crate::{
    Applying, AuditAction, CommandKind, CommandResult, Format, IdentityText, IssuerKeys, Outcome,
    Rule, TokenIssuer, stored_struct,
};

/// Replaces an issuer's keys, unless an operator has changed or removed the issuer during the
/// fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutIssuerKeys {
    /// The issuer as it was when the fetch began.
    pub issuer: TokenIssuer,
    /// All of the issuer's keys.
    pub keys: IssuerKeys,
}

stored_struct!(PutIssuerKeys as PutIssuerKeys { issuer, keys });

impl CommandKind for PutIssuerKeys {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let name = &self.issuer.name;
        if cx.state.rows.issuers.get(name) != Some(&self.issuer) {
            return Ok(Outcome::Done { changed: false });
        }
        cx.state.replace_issuer_keys(name, &self.keys);
        let ids = self.keys.iter().map(|key| key.id.as_ref());
        let ids: Vec<_> = ids.map(|id| id.map_or("-", IdentityText::as_str)).collect();
        let target = format!("{name}: [{}]", ids.join(", "));
        let done = Ok(Outcome::Done { changed: true });
        cx.audit(&None, AuditAction::IssuerKeys, &target, done)
    }

    fn format(&self) -> Format {
        Rule::IDENTITY_RULES.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::{issuer, issuer_key};
    use crate::tests::golden::assert_command_since;

    #[test]
    fn the_stored_form_never_changes() {
        let command = PutIssuerKeys {
            issuer: issuer::tests::issuer("i", 1),
            keys: IssuerKeys::new(vec![issuer_key::tests::key("k")]).unwrap(),
        };
        assert_command_since(
            Format::THIRD,
            command,
            "2226e201230a0a0a01691205080112010712150a016b12035253411a0552533235362201092a0103",
        );
    }
}
