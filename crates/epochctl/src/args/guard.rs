//! Arguments of `guard`: the PostgreSQL guard.

use epoch_core::{Pin, Scope};
use epoch_guard::postgres::{Schema, VERSION};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum GuardCommand {
    /// Print the guard's SQL, for psql or for your own migration tool.
    Sql(GuardSql),
    /// Install or upgrade the guard, and import the cluster's trust bundles. Safe to run again.
    Install(GuardInstall),
    /// Show the guard, its tables and its problems. Exits with 1 if it refuses all writes.
    /// It does not ask the cluster.
    Status(Database),
    /// List the refusals that writers have recorded, newest first.
    Refusals(GuardRefusals),
    /// Raise a scope's fence without a write: the barrier.
    Advance(GuardAdvance),
    /// After the database was restored: refuse every grant that has ended, and accept writes again.
    Reseed(GuardReseed),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Database {
    /// postgresql://USER@HOST:PORT/DATABASE. As with psql, PGPASSWORD, ~/.pgpass and the other PG
    /// variables supply what it leaves out.
    #[arg(
        long = "database",
        env = "EPOCHCTL_DATABASE",
        hide_env_values = true,
        value_name = "URL"
    )]
    // Not parsed here: clap would repeat a malformed one, password included.
    pub(crate) url: String,
    /// The guard's schema.
    #[arg(long, default_value_t, value_name = "NAME")]
    pub(crate) schema: Schema,
}

#[derive(Debug, clap::Args)]
pub(crate) struct GuardSql {
    /// The guard's schema.
    #[arg(long, default_value_t, value_name = "NAME")]
    pub(crate) schema: Schema,
    /// The first step to print. To upgrade, give the installed version plus one.
    #[arg(long, default_value_t = 1, value_parser = version(), value_name = "VERSION")]
    pub(crate) from: i32,
    /// The last step to print.
    #[arg(long, default_value_t = VERSION, value_parser = version(), value_name = "VERSION")]
    pub(crate) to: i32,
    /// Leave out BEGIN and COMMIT, for a tool that runs each migration in its own transaction.
    #[arg(long)]
    pub(crate) no_transaction: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct GuardInstall {
    #[command(flatten)]
    pub(crate) database: Database,
    /// The cluster to trust, as `key pin` prints it. Needed the first time only.
    #[arg(long)]
    pub(crate) pin: Option<Pin>,
    /// Replace a different pin. The fences stay.
    #[arg(long, requires = "pin")]
    pub(crate) replace_pin: bool,
    /// The trust bundles, as `key bundle` printed them: a file, or `-`. Fetched from the endpoints
    /// when absent.
    #[arg(long, value_name = "FILE")]
    pub(crate) bundle: Option<String>,
    /// The role that owns a new guard; best one without login. The connecting role when absent.
    #[arg(long, value_name = "ROLE")]
    pub(crate) owner: Option<String>,
    /// Roles that may admit writes. They are added to those that already may.
    #[arg(long, value_name = "ROLE,…", value_delimiter = ',')]
    pub(crate) writer: Vec<String>,
    /// Change a setting, as in signatures=2. `guard status` lists them.
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting)]
    pub(crate) set: Vec<(String, String)>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct GuardRefusals {
    #[command(flatten)]
    pub(crate) database: Database,
    /// Only those of this scope.
    #[arg(long)]
    pub(crate) scope: Option<Scope>,
    /// How many at most.
    #[arg(long, default_value_t = 50, value_name = "NUMBER")]
    pub(crate) limit: u32,
}

#[derive(Debug, clap::Args)]
pub(crate) struct GuardAdvance {
    #[command(flatten)]
    pub(crate) database: Database,
    /// The certificate, of a grant or a revoke; `-` reads it from stdin, `@FILE` from a file.
    pub(crate) certificate: String,
    /// The scope whose fence is raised.
    #[arg(long)]
    pub(crate) scope: Scope,
}

#[derive(Debug, clap::Args)]
pub(crate) struct GuardReseed {
    #[command(flatten)]
    pub(crate) database: Database,
    /// What all of this database's scopes begin with. Current grants of other scopes are refused.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
}

fn version() -> clap::builder::RangedI64ValueParser<i32> {
    clap::value_parser!(i32).range(1..=i64::from(VERSION))
}

fn setting(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write it as NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
