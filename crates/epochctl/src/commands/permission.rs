//! `permission`: who may do what, and within which limits.

mod token;

use epoch_core::{Principal, Reason};
use epoch_proto::{parse_size, rough_size, v1};

use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::{aligned, joined};
use crate::{beforehand, times};

const VERBS: [&str; 5] = ["acquire", "read", "revoke", "operate", "metrics"];
/// The verbs that apply to the whole cluster, and not to a prefix.
const CLUSTER_WIDE: [&str; 2] = ["operate", "metrics"];

#[derive(Debug, clap::Subcommand)]
pub(crate) enum PermissionCommand {
    /// Set a principal's verbs for the scopes under a prefix. Once any permission exists, every call
    /// needs a permission.
    Grant {
        #[command(flatten)]
        target: PermissionTarget,
        /// The verbs: acquire (which includes writing records), read and revoke. With --all, also
        /// operate and metrics.
        #[arg(long, required = true, value_parser = verb, value_delimiter = ',', value_name = "VERB,…")]
        verbs: Vec<String>,
    },
    /// Remove a principal's verbs at a prefix. The principal keeps its grants, but stops waiting for
    /// scopes.
    Revoke(PermissionTarget),
    /// List the principals with their permissions, tokens and limits.
    List,
    /// Replace all of a principal's limits.
    Limits(LimitsArgs),
    /// Add and remove bearer tokens.
    #[command(subcommand)]
    Token(token::TokenCommand),
}

// The principal that a `permission` command is about.
#[derive(Debug, clap::Args)]
pub(crate) struct PrincipalArg {
    /// The principal: a name that tokens log in as, or the URI of a client certificate, 1 to 256 bytes.
    /// The principal's holders must have this name, or begin with this name and a slash.
    principal: Principal,
}

/// A principal and its scopes. The scopes must be given, because a default would mean all scopes.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("scopes").required(true)))]
pub(crate) struct PermissionTarget {
    #[command(flatten)]
    of: PrincipalArg,
    /// Scopes that begin with this text, byte by byte. End the text with a slash; otherwise `a` also
    /// covers `ab`.
    #[arg(long, group = "scopes", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Every scope: the empty prefix.
    #[arg(long, group = "scopes")]
    all: bool,
}

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("limit").required(true).multiple(true)))]
pub(crate) struct LimitsArgs {
    #[command(flatten)]
    of: PrincipalArg,
    /// The most sessions that the principal may have at once.
    #[arg(long, value_name = "NUMBER", group = "limit")]
    sessions: Option<u32>,
    /// The most grants that the principal may hold at once.
    #[arg(long, value_name = "NUMBER", group = "limit")]
    grants: Option<u32>,
    /// The most waits that the principal may have queued at once.
    #[arg(long, value_name = "NUMBER", group = "limit")]
    waits: Option<u32>,
    /// The most requests a second that the principal may send to each node.
    #[arg(long, value_name = "NUMBER", group = "limit")]
    rate: Option<u32>,
    /// The total size of the principal's records, such as 64MiB. Default: half of the room that the
    /// other principals leave.
    #[arg(long, value_name = "SIZE", group = "limit", value_parser = size)]
    record_bytes: Option<u64>,
    /// The most retried tasks that the cluster runs or remembers for the principal. Default: half of
    /// the room that the other principals leave.
    #[arg(long, value_name = "NUMBER", group = "limit")]
    tasks: Option<u32>,
    /// Remove all limits.
    #[arg(long, group = "limit", conflicts_with_all = ["sessions", "grants", "waits", "rate", "record_bytes", "tasks"])]
    none: bool,
}

fn size(text: &str) -> Result<u64, &'static str> {
    parse_size(text).ok_or("write a whole number and a unit, as in 512KiB or 64MiB")
}

fn verb(text: &str) -> Result<String, &'static str> {
    let verb = Some(text.trim().to_lowercase()).filter(|verb| VERBS.contains(&verb.as_str()));
    verb.ok_or("the verbs are acquire, read, revoke, operate and metrics")
}

impl PermissionCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let client = cli.client()?;
        match self {
            Self::Grant { target, verbs } => {
                let wide = verbs
                    .iter()
                    .find(|verb| CLUSTER_WIDE.contains(&verb.as_str()));
                if let Some(verb) = wide.filter(|_| !target.all) {
                    let message = format!("{verb} is about the cluster, not about some scopes");
                    return Err(CliError::usage(message, "give it with --all"));
                }
                let request = v1::GrantPermissionRequest {
                    principal: target.of.principal.into(),
                    prefix: Some(target.prefix.unwrap_or_default()),
                    verbs,
                };
                let answer = client.grant_permission(request).await?;
                cli.printer.result(&answer, || "granted")
            }
            Self::Revoke(target) => {
                let principal = String::from(target.of.principal);
                let prefix = target.prefix.unwrap_or_default();
                let existed = beforehand::permission(&client, &principal, &prefix).await;
                let request = v1::RevokePermissionRequest {
                    principal,
                    prefix: Some(prefix),
                };
                let mut answer = client.revoke_permission(request).await?;
                answer.revoked = existed.is_removed(answer.revoked);
                if !answer.revoked {
                    return Err(not_found("it has no permission at exactly this prefix"));
                }
                cli.printer.result(&answer, || "revoked")
            }
            Self::List => {
                let request = v1::ListPermissionsRequest::default();
                let all = client.list_all(request).await?;
                cli.printer
                    .result(&all, || principals_table(&all.principals))
            }
            Self::Limits(args) => {
                let limits = v1::Limits {
                    sessions: args.sessions,
                    grants: args.grants,
                    waits: args.waits,
                    requests_per_second: args.rate,
                    record_bytes: args.record_bytes,
                    tasks: args.tasks,
                };
                let request = v1::SetLimitsRequest {
                    principal: args.of.principal.into(),
                    limits: (!args.none).then_some(limits),
                };
                let answer = client.set_limits(request).await?;
                cli.printer.result(&answer, || "set")
            }
            Self::Token(command) => command.run(cli, &client).await,
        }
    }
}

/// Returns the error for a removal that found nothing to remove. The command fails in that case, so
/// that a misspelt name does not look like success.
fn not_found(message: &str) -> CliError {
    CliError::refused(Reason::NotFound, message)
        .with_next_step("see `epochctl permission list` for what there is")
}

pub(crate) fn covered_scopes(permission: &v1::Permission) -> String {
    match permission.prefix.as_str() {
        "" => "every scope".to_owned(),
        prefix => format!("{prefix}…"),
    }
}

/// Formats a table with one row for each permission, token and set of limits.
fn principals_table(principals: &[v1::Principal]) -> String {
    if principals.is_empty() {
        return "no permissions: everyone may do everything".to_owned();
    }
    let mut rows = vec![["PRINCIPAL", "HAS", "OF", "WHAT"].map(str::to_owned)];
    for principal in principals {
        let name = &principal.principal;
        let mut add = |kind: &str, of, what| rows.push([name.clone(), kind.to_owned(), of, what]);
        for permission in &principal.permissions {
            let prefix = covered_scopes(permission);
            add("permission", prefix, permission.verbs.join(","));
        }
        for token in &principal.tokens {
            let until = token.expires_ms.map(times::rfc3339);
            let until = until.map_or("for ever".to_owned(), |time| format!("until {time}"));
            add("token", token.label.clone(), until);
        }
        if let Some(limits) = &principal.limits {
            let each = [
                ("sessions", limits.sessions),
                ("grants", limits.grants),
                ("waits", limits.waits),
                ("requests a second", limits.requests_per_second),
                ("tasks", limits.tasks),
            ];
            let each = each.map(|(unit, limit)| Some(format!("{} {unit}", limit?)));
            let records = limits
                .record_bytes
                .map(|bytes| format!("{} of records", rough_size(bytes)));
            add(
                "limits",
                joined(each.iter().flatten().chain(&records), ", "),
                String::new(),
            );
        }
        if let Some(bytes) = principal.record_bytes {
            add("records", rough_size(bytes), String::new());
        }
        if let Some(tasks) = principal.tasks {
            add("tasks", format!("{tasks} retried"), String::new());
        }
    }
    aligned(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_permission_token_and_limit_is_a_row() {
        let principal = v1::Principal {
            principal: "app".to_owned(),
            permissions: vec![
                v1::Permission {
                    prefix: String::new(),
                    verbs: vec!["read".to_owned()],
                },
                v1::Permission {
                    prefix: "a/".to_owned(),
                    verbs: vec!["acquire".to_owned(), "read".to_owned()],
                },
            ],
            tokens: vec![v1::Token {
                label: "t1".to_owned(),
                created_ms: 1,
                expires_ms: Some(1_700_000_000_000),
            }],
            limits: Some(v1::Limits {
                sessions: Some(2),
                requests_per_second: Some(50),
                ..v1::Limits::default()
            }),
            record_bytes: Some(1_536),
            tasks: Some(3),
        };
        assert_eq!(
            principals_table(&[principal]),
            "PRINCIPAL  HAS         OF                                WHAT\n\
             app        permission  every scope                       read\n\
             app        permission  a/…                               acquire,read\n\
             app        token       t1                                until 2023-11-14T22:13:20.000Z\n\
             app        limits      2 sessions, 50 requests a second\n\
             app        records     1.5 KiB\n\
             app        tasks       3 retried"
        );
        assert!(principals_table(&[]).starts_with("no permissions"));
    }
}
