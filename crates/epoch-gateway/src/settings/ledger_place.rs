//! Where the ledger is, and which ways of naming it are refused.
//!
//! **Invariant:** there is no default. A default path is another ledger on each host, and each of
//! those would forward the same call, and admit a holder that another has seen replaced.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_core::{Pins, trimmed};

use super::{Settings, is_url, variable};

const CREATE_STEP: &str =
    r#"(upgrade step "Name and create the ledger" in the changelog of 0.3.0)"#;
const ROLE_STEP: &str =
    r#"(upgrade step "Keep the ledger away from workers" in the changelog of 0.3.0)"#;
/// The ledger of a gateway of version 0.2.0 that was given none, relative to the home folder.
const FORMER_DEFAULT: &str = ".local/state/epoch-gateway/ledger.db";

/// The ledger's URL or absolute path. This expands `~`, because MCP clients start wrappers without
/// a shell.
pub(crate) fn of(settings: &Settings) -> Result<String> {
    let Some(ledger) = settings.ledger.as_deref().map(trimmed) else {
        bail!("no ledger is named; {}", advice());
    };
    let path = match ledger.strip_prefix("~/") {
        _ if is_url(ledger) => return Ok(ledger.to_owned()),
        Some(rest) => std::env::home_dir()
            .context("there is no home folder; give the ledger's whole path")?
            .join(rest),
        None if ledger.contains("dbname=") => bail!("write the ledger as a postgresql:// URL"),
        None if ledger.contains('$')
            || ["sqlite:", "file:"]
                .iter()
                .any(|scheme| ledger.starts_with(scheme)) =>
        {
            bail!("ledger is {ledger:?}; give a plain path: variables are not expanded")
        }
        // Make the path absolute, so that SQLite does not keep a ledger named `:memory:` in memory.
        None => std::path::absolute(ledger).context("ledger")?,
    };
    Ok(path.display().to_string())
}

/// Where the trust bundle is kept. The default is beside a SQLite ledger.
pub(crate) fn trust_file(settings: &Settings, pins: &Pins) -> Option<PathBuf> {
    let ledger = of(settings).ok().filter(|ledger| !is_url(ledger));
    let beside = ledger.map(|ledger| format!("{ledger}.{}.trust", pins.cluster()).into());
    settings.trust_file.clone().or(beside)
}

/// What to do if no ledger was found.
pub(crate) fn advice() -> String {
    let former = std::env::home_dir().map(|home| home.join(FORMER_DEFAULT));
    let former = former.filter(|path| path.metadata().is_ok_and(|file| file.len() > 0));
    let first = former.map_or_else(String::new, |path| {
        format!("an earlier version has left a ledger here, so give --ledger {path:?} if it is this resource's; otherwise ")
    });
    format!(
        "{first}give --ledger the one ledger that all gateways of the resource share. If that is \
         lost, restore it or mount its volume, and if another host has it, use the gateway there: a \
         second ledger repeats calls and admits replaced workers. For a resource that has none yet, \
         run `epoch-gateway init --ledger FILE` once {CREATE_STEP}"
    )
}

/// Refuses a password in `--ledger` of a process that keeps running.
pub(crate) fn refuse_password(flags: &Settings) -> Result<()> {
    let url = flags.ledger.as_deref().unwrap_or_default();
    let (_, rest) = url.split_once("://").unwrap_or_default();
    let (address, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (login, _) = address.rsplit_once('@').unwrap_or_default();
    let has_password = login.contains(':')
        || form_urlencoded::parse(query.as_bytes()).any(|(name, _)| name == "password");
    ensure!(
        !has_password,
        "--ledger has a password, which every user of this host can read; put the URL into \
         EPOCH_LEDGER or a private --config file {ROLE_STEP}"
    );
    Ok(())
}

/// Refuses a PostgreSQL ledger for a wrapper that a worker has set up. The worker would have the
/// ledger's role, with which it could resolve its own doubts, and declare its grant current.
///
/// Whoever starts a wrapper chooses its flags and variables, and only a worker has the
/// files of `epochctl run`.
pub(crate) fn refuse_role_at_worker(flags: &Settings, settings: &Settings) -> Result<()> {
    let is_from_starter = flags.ledger.is_some() || settings.ledger == variable("EPOCH_LEDGER");
    let is_at_worker = is_from_starter
        || settings.certificate_file.is_some()
        || variable("EPOCH_LEASE_FILE").is_some();
    ensure!(
        !(is_at_worker && settings.ledger.as_deref().is_some_and(is_url)),
        "the worker that starts this wrapper has the ledger's PostgreSQL role; run the wrapper \
         beside the resource, with the URL in its --config file and no certificate file, and let \
         workers reach it by a command such as ssh {ROLE_STEP}"
    );
    Ok(())
}
