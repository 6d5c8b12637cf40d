//! `whoami`: shows the caller's principal and permissions. If the cluster refuses the credential, the
//! error says why.

use epoch_core::Reason;
use epoch_proto::v1;

use crate::args::Globals;
use crate::commands::permission::covered_scopes;
use crate::exit::{CliError, CliResult};
use crate::output::{aligned, or_dash};
use crate::times;

pub(crate) async fn run(cli: &Globals) -> CliResult {
    let answer = cli.client()?.who_am_i(v1::WhoAmIRequest {}).await;
    let answer = answer.map_err(|error| match error.reason() {
        // The node's message already says what to do next, more precisely than the general advice for
        // this reason.
        Some(Reason::Unauthenticated) => CliError::from(error).with_next_step(""),
        _ => error.into(),
    })?;
    cli.printer.result(&answer, || text(&answer))
}

fn text(caller: &v1::WhoAmIResponse) -> String {
    let by = match caller.method.as_str() {
        "identity" => format!("identity rule {}", or_dash(&caller.rule)),
        "token" => format!("token {}", or_dash(&caller.label)),
        "certificate" => "client certificate".to_owned(),
        "none" => "no credential".to_owned(),
        newer => newer.to_owned(),
    };
    let summary = match caller.open {
        true => "do everything: the cluster has no permissions",
        false => "do nothing: ask an operator for a permission (epochctl permission grant)",
    };
    let mut rows = vec![
        ("principal", Some(or_dash(&caller.principal))),
        ("by", Some(by)),
        ("issuer", caller.issuer.clone()),
        ("subject", caller.subject.clone()),
        (
            "expires",
            caller
                .expires_ms
                .map(|ms| times::moment(ms, epoch_os::clock::unix_ms())),
        ),
        (
            "may",
            caller.permissions.is_empty().then(|| summary.to_owned()),
        ),
    ];
    for permission in &caller.permissions {
        let verbs = permission.verbs.join(",");
        let scopes = covered_scopes(permission);
        rows.push(("may", Some(format!("{verbs} on {scopes}"))));
    }
    aligned(
        rows.into_iter()
            .filter_map(|(name, value)| Some([name.to_owned(), value?])),
    )
}
