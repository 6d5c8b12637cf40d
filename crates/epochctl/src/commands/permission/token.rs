//! `permission token add` and `remove`.

use std::path::PathBuf;
use std::time::Duration;

use epoch_client::Client;
use epoch_proto::{duration, v1};
use epochd_enrolment::secrets::{hash_of, new_token};
use serde_json::json;

use super::PrincipalArg;
use crate::args::{Globals, positive, require};
use crate::escape::shell_word;
use crate::exit::{CliError, CliResult};
use crate::output::remark;
use crate::{beforehand, files, times};

/// The longest TTL that the API accepts.
const TOKEN_TTL_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a bearer token. The cluster stores only its hash, so the token cannot be shown again.
    Add(TokenAddArgs),
    /// Remove a bearer token. Calls with it are refused from then on.
    Remove {
        #[command(flatten)]
        of: PrincipalArg,
        /// The token's label.
        #[arg(value_parser = label)]
        label: String,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct TokenAddArgs {
    #[command(flatten)]
    of: PrincipalArg,
    /// The token's name, unique for the principal: up to 64 of A-Z, a-z, 0-9, `.`, `_`, `-`.
    #[arg(long, value_parser = label)]
    label: String,
    /// How long the token is valid, from 1s to 366d. By default it does not expire.
    #[arg(long, value_parser = token_ttl, value_name = "DURATION")]
    ttl: Option<Duration>,
    /// A new file for the token, readable only by its owner. `-` prints the token instead.
    #[arg(long, value_name = "FILE|-")]
    out: PathBuf,
}

fn label(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_valid = (1..=64).contains(&text.len()) && text.bytes().all(is_allowed);
    let rule = "it must be 1 to 64 of A-Z, a-z, 0-9, '.', '_' and '-'";
    require(text.to_owned(), is_valid, rule)
}

fn token_ttl(text: &str) -> Result<Duration, String> {
    let ttl = positive(text)?;
    let is_valid = (Duration::from_secs(1)..=TOKEN_TTL_MAX).contains(&ttl);
    require(ttl, is_valid, "it must be from 1s to 366days")
}

impl TokenCommand {
    pub(super) async fn run(self, cli: &Globals, client: &Client) -> CliResult {
        let (principal, label) = match self {
            Self::Add(args) => return args.run(cli, client).await,
            Self::Remove { of, label } => (String::from(of.principal), label),
        };
        let existed = beforehand::token(client, &principal, &label).await;
        let request = v1::RemoveTokenRequest { principal, label };
        let mut answer = client.remove_token(request).await?;
        answer.removed = existed.is_removed(answer.removed);
        if !answer.removed {
            return Err(super::not_found("it has no token of this label"));
        }
        cli.printer.result(&answer, || "removed")
    }
}

impl TokenAddArgs {
    async fn run(self, cli: &Globals, client: &Client) -> CliResult {
        let token = new_token().map_err(|error| CliError::local(error, "try again"))?;
        let principal = self.of.principal.as_str();
        let label = &self.label;
        let to_file = self.out.as_os_str() != "-";
        let out = self.out.display();
        if to_file {
            // Save the token before the cluster accepts it. Otherwise a failed write would lose a valid
            // token.
            files::create_secret(&self.out, "token", &format!("{token}\n"))?;
        }
        let request = v1::AddTokenRequest {
            principal: principal.to_owned(),
            label: label.clone(),
            hash: hash_of(&token),
            ttl: self.ttl.map(times::to_api),
        };
        if let Err(error) = client.add_token(request).await {
            if error.outcome_unknown() {
                remark(format!(
                    "the token may have been added: try it, or remove it with \
                     `epochctl permission token remove {} {label}`",
                    shell_word(principal)
                ));
            } else if to_file && let Err(error) = std::fs::remove_file(&self.out) {
                remark(format!(
                    "cannot remove {out}, whose token was refused: {error}"
                ));
            }
            return Err(error.into());
        }
        // The expiry is computed by this machine's clock. `permission list` shows the cluster's own
        // figure.
        let now_ms = epoch_os::clock::unix_ms();
        let expires_ms = self.ttl.map(|ttl| now_ms + duration::ceil_ms(ttl));
        let expiry = match expires_ms {
            Some(ms) => format!("it expires at {}", times::moment(ms, now_ms)),
            None => "it does not expire".to_owned(),
        };
        let mut json = json!({ "principal": principal, "label": label, "expires_ms": expires_ms });
        if !to_file {
            json["token"] = json!(token);
            remark(format!("the token is shown only this once; {expiry}"));
            return cli.printer.result(&json, || token);
        }
        json["file"] = json!(out.to_string());
        let text = format!("the token {label} of {principal} is in {out}; {expiry}");
        cli.printer.result(&json, || text)
    }
}
