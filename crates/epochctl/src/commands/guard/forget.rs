//! `guard forget`: names the prefixes whose scopes the guard may forget.

use std::process::ExitCode;
use std::time::Duration;

use epoch_proto::duration;

use super::database::DatabaseArgs;
use super::{sqlite, status};
use crate::args::Globals;
use crate::exit::CliResult;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("rule").required(true))]
pub(crate) struct ForgetArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// The prefix of the one-time scopes, such as jobs/. If several prefixes match, the longest counts.
    prefix: String,
    /// How long a scope must be unused before the guard forgets it, such as 30d. Give at least the
    /// lifetime of intents. The time must also exceed the longest delay after which your job queue may
    /// retry a job.
    #[arg(long, group = "rule", value_name = "DURATION", value_parser = duration::parse)]
    after: Option<Duration>,
    /// Stop forgetting these scopes. Late writes to those already forgotten are still refused.
    #[arg(long, group = "rule")]
    off: bool,
}

impl ForgetArgs {
    pub(super) async fn run(self, cli: &Globals) -> CliResult<ExitCode> {
        if let Some(file) = self.database.file() {
            return sqlite::forget(cli, file, &self.prefix, self.after);
        }
        let mut connection = self.database.open(cli).await?;
        connection.begin_as_owner().await?;
        if let Some(after) = self.after {
            let ms = duration::ceil_ms(after).to_string();
            let sql = "SELECT epoch_guard.forget($1, $2::float8 * interval '1 ms')";
            connection.call(sql, &[&self.prefix, &ms]).await?;
        } else {
            let sql = "SELECT epoch_guard.stop_forgetting($1)";
            connection.call(sql, &[&self.prefix]).await?;
        }
        connection.commit().await?;
        status::status(cli, connection).await
    }
}
