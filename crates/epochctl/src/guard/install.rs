//! `guard install`: missing steps, pin, bundles, writers and settings, in one transaction.

use epoch_core::Pin;
use epoch_guard::postgres::STEPS;

use super::database::{DatabaseArgs, GuardConnection};
use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};

#[derive(Debug, clap::Args)]
pub(crate) struct InstallArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// The cluster to trust, as `key pin` prints it. Needed the first time only.
    #[arg(long)]
    pin: Option<Pin>,
    /// Replace a different pin. The fences stay.
    #[arg(long, requires = "pin")]
    replace_pin: bool,
    /// The trust bundles, as `key bundle` printed them: a file, or `-`. Default: fetched from the
    /// endpoints.
    #[arg(long, value_name = "FILE")]
    bundle: Option<String>,
    /// The role that owns a new guard; preferably one without login. Default: the connecting role.
    #[arg(long, value_name = "ROLE")]
    owner: Option<String>,
    /// Roles that may admit writes. They are added to those that already may.
    #[arg(long, value_name = "ROLE,…", value_delimiter = ',')]
    writer: Vec<String>,
    /// Change a setting, as in signatures=2. `guard status` lists them.
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
}

fn setting(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write it as NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

impl InstallArgs {
    /// Returns the connection, for showing the status.
    pub(super) async fn run(self, cli: &Globals) -> CliResult<GuardConnection> {
        let mut connection = self.database.open(cli).await?;
        install(cli, &mut connection, &self).await?;
        Ok(connection)
    }
}

async fn install(cli: &Globals, connection: &mut GuardConnection, args: &InstallArgs) -> CliResult {
    let chain = match &args.bundle {
        Some(file) => SuppliedChain::read(file)?,
        None => SuppliedChain::fetch(&cli.client()?, 0).await?,
    };
    connection.begin().await?;
    let lock = "SELECT pg_advisory_xact_lock(hashtext('epoch_guard install'))";
    connection.call(lock, &[]).await?;
    let installed = match connection.become_owner().await? {
        true => {
            let version = "SELECT to_jsonb(max(version)) FROM epoch_guard.migration";
            connection.json(version, &[]).await?.as_i64().unwrap_or(0)
        }
        false => {
            prepare(connection, args).await?;
            0
        }
    };
    for step in STEPS.iter().filter(|s| i64::from(s.version) > installed) {
        let statements = step.statements(&args.database.schema);
        connection.script(statements).await?;
    }
    connection.require_version().await?;
    let privileges = "CALL epoch_guard.set_privileges()";
    connection.call(privileges, &[]).await?;

    if let Some(pin) = &args.pin {
        let (pin, replace) = (pin.to_string(), args.replace_pin.to_string());
        let sql = "SELECT epoch_guard.pin($1, $2::boolean)";
        connection.call(sql, &[&pin, &replace]).await?;
    }
    import(connection, &chain).await?;
    for writer in args.writer.iter().filter(|role| !role.trim().is_empty()) {
        let role = role(connection, writer, "LOGIN").await?;
        let sql = "SELECT epoch_guard.allow($1::regrole)";
        connection.call(sql, &[&role]).await?;
    }
    for (name, value) in &args.set {
        let sql = "SELECT epoch_guard.configure($1, $2)";
        connection.call(sql, &[name, value]).await?;
    }
    connection.commit().await
}

/// Before the first step, creates the schema for the owner, who may not be allowed to.
async fn prepare(connection: &mut GuardConnection, args: &InstallArgs) -> CliResult {
    if args.pin.is_none() {
        return Err(CliError::usage(
            "the guard is not installed yet, so it has no pin",
            "give --pin, as `epochctl key pin` prints it",
        ));
    }
    let Some(owner) = &args.owner else {
        return Ok(());
    };
    let owner = role(connection, owner, "NOLOGIN").await?;
    let schema = &args.database.schema;
    let missing = "SELECT to_jsonb(to_regnamespace('epoch_guard') IS NULL)";
    if connection.json(missing, &[]).await? == true {
        let create = format!("CREATE SCHEMA {schema} AUTHORIZATION {owner}");
        connection.script(create).await?;
    }
    connection.script(format!("SET LOCAL ROLE {owner}")).await
}

/// The role of this name, or else of the name in lower case; quoted for SQL.
async fn role(connection: &mut GuardConnection, name: &str, login: &str) -> CliResult<String> {
    let name = name.trim();
    let sql = "SELECT to_jsonb(quote_ident(rolname)) FROM pg_roles
        WHERE rolname IN ($1, lower($1)) ORDER BY rolname = $1 DESC";
    let found = connection.json(sql, &[name]).await?;
    found.as_str().map(str::to_owned).ok_or_else(|| {
        let next_step = format!("check its name, or create it: CREATE ROLE NAME {login}");
        CliError::usage(format!("there is no role {name:?}"), next_step)
    })
}

pub(super) async fn import(connection: &mut GuardConnection, chain: &SuppliedChain) -> CliResult {
    let document = serde_json::json!(chain.document(0)).to_string();
    let sql = "SELECT epoch_guard.import_bundles($1::jsonb)";
    connection.call(sql, &[&document]).await
}
