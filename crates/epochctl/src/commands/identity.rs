//! `identity`: the rules by which workloads log in with their platform's tokens.

use epoch_core::Reason;
use epoch_proto::v1;

use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::{joined, or_dash, table};
use crate::{beforehand, files, times};

/// The size limit of a key set or a CA. It leaves room in the request for the rest of the rule.
const FILE_BYTES_MAX: usize = 56 << 10;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum IdentityCommand {
    /// Add a rule, or replace the rule of this name. A new issuer's keys are fetched by OIDC discovery,
    /// unless you give --keys.
    Put(Box<RuleArgs>),
    /// Remove a rule. The tokens that it accepted are refused at once, so their sessions expire.
    Remove {
        /// The rule's name.
        name: String,
    },
    /// List the rules, and the state of each issuer's keys.
    List,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RuleArgs {
    /// The rule's name: 1 to 64 of A-Z, a-z, 0-9, '.', '_' and '-'.
    name: String,
    /// The tokens' `iss`, exactly.
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// A value that the tokens' `aud` claim must contain. Choose a name that only this cluster uses.
    #[arg(long)]
    audience: String,
    /// The tokens' `sub`. A `*` may follow the part that names the owner, as in `repo:acme/*`. The
    /// pattern may omit the owner if a --claim gives a GitHub id or a Keycloak role.
    #[arg(long, value_name = "PATTERN")]
    subject: String,
    /// A further claim that must match; repeatable. Write a nested one as /outer/inner.
    #[arg(long = "claim", value_name = "CLAIM=PATTERN", value_parser = claim)]
    claims: Vec<v1::ClaimMatch>,
    /// The principal that the tokens log in as. To build it from claims, begin with the rule's name and
    /// a colon: `NAME:{repository}`.
    #[arg(long)]
    principal: String,
    /// Use this JSON Web Key Set for all rules of the issuer, and never fetch the issuer's keys. `-` is
    /// stdin. If other rules name the same issuer, only a rule that already exists can change the set,
    /// and the new set must keep one of the old keys.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["issuer_ca", "discovery"])]
    keys: Option<String>,
    /// Fetch the issuer's keys, now and from now on, trusting only this CA (PEM).
    #[arg(long, value_name = "FILE")]
    issuer_ca: Option<String>,
    /// Fetch the issuer's keys, now and from now on. This flag undoes an earlier --keys or --issuer-ca.
    #[arg(long)]
    discovery: bool,
}

fn claim(text: &str) -> Result<v1::ClaimMatch, &'static str> {
    let (claim, value) = text.split_once('=').ok_or("write CLAIM=PATTERN")?;
    let claim = claim.to_owned();
    let value = value.to_owned();
    Ok(v1::ClaimMatch { claim, value })
}

/// One of the readers of [`files`].
type Reader = fn(&str, &str, usize) -> CliResult<String>;

fn read(file: &str, what: &str, reader: Reader) -> CliResult<String> {
    let text = reader(file, what, FILE_BYTES_MAX)?;
    if text.len() > FILE_BYTES_MAX {
        let message = format!("the {what} in {file} is longer than {FILE_BYTES_MAX} bytes");
        return Err(CliError::usage(
            message,
            "leave out what the issuer does not use",
        ));
    }
    Ok(text)
}

impl RuleArgs {
    fn request(self) -> CliResult<v1::PutIdentityRuleRequest> {
        let read = |file: Option<String>, what, reader: Reader| {
            file.map(|file| read(&file, what, reader)).transpose()
        };
        Ok(v1::PutIdentityRuleRequest {
            name: self.name,
            issuer: self.issuer,
            audience: self.audience,
            subject: self.subject,
            claims: self.claims,
            principal: self.principal,
            keys: read(self.keys, "key set", files::read_named)?,
            ca: read(self.issuer_ca, "issuer's CA", files::read_pem)?,
            discovery: self.discovery,
        })
    }
}

impl IdentityCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let client = cli.client()?;
        match self {
            Self::Put(args) => {
                let request = args.request()?;
                let existed = beforehand::rule(&client, &request.name).await;
                let mut answer = client.put_identity_rule(request).await?;
                answer.replaced = existed.is_replaced(answer.replaced);
                let done = if answer.replaced { "replaced" } else { "added" };
                cli.printer.result(&answer, || done)
            }
            Self::Remove { name } => {
                let existed = beforehand::rule(&client, &name).await;
                let request = v1::RemoveIdentityRuleRequest { name };
                let mut answer = client.remove_identity_rule(request).await?;
                answer.removed = existed.is_removed(answer.removed);
                if !answer.removed {
                    return Err(CliError::refused(Reason::NotFound, "no rule has this name")
                        .with_next_step("see `epochctl identity list`"));
                }
                cli.printer.result(&answer, || "removed")
            }
            Self::List => {
                let answer = client
                    .list_identity_rules(v1::ListIdentityRulesRequest {})
                    .await?;
                cli.printer.result(&answer, || list_text(&answer))
            }
        }
    }
}

fn list_text(list: &v1::ListIdentityRulesResponse) -> String {
    if list.rules.is_empty() {
        return "no identity rules".to_owned();
    }
    let claim = |condition: &v1::ClaimMatch| format!("{}={}", condition.claim, condition.value);
    let rules = table(
        &list.rules,
        &[
            ("RULE", &|rule| rule.name.clone()),
            ("ISSUER", &|rule| rule.issuer.clone()),
            ("AUDIENCE", &|rule| rule.audience.clone()),
            ("SUBJECT", &|rule| rule.subject.clone()),
            ("PRINCIPAL", &|rule| rule.principal.clone()),
            ("CLAIMS", &|rule| {
                joined(rule.claims.iter().map(claim), ", ")
            }),
        ],
    );
    let source = |issuer: &v1::IssuerState| match (issuer.discovery, issuer.has_ca) {
        (false, _) => "file",
        (true, false) => "discovery",
        (true, true) => "discovery, own CA",
    };
    let issuers = table(
        &list.issuers,
        &[
            ("ISSUER", &|issuer| issuer.issuer.clone()),
            ("KEYS", &|issuer| issuer.key_ids.len().to_string()),
            ("FROM", &|issuer| source(issuer).to_owned()),
            ("FETCHED", &|issuer| {
                or_dash(&issuer.fetched_ms.map(times::rfc3339))
            }),
            ("ERROR", &|issuer| or_dash(&issuer.error)),
        ],
    );
    format!("{rules}\n\n{issuers}")
}
