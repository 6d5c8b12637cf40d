//! A guarded database, for tests that interleave the transactions of several connections.

use anyhow::{Context as _, Result, ensure};
use epoch_guard::postgres::VERSION;
use epoch_tests::postgres::Postgres;
use epoch_tests::wait;
use serde_json::json;
use tokio_postgres::Client;

use super::{claims, connect, first_bundle, now_s, pin, signed};

// The results of `attempt`.
pub(super) const OK: &str = "";
pub(super) const SUPERSEDED: &str = "ZE001";
pub(super) const NOT_ADMITTED: &str = "ZE007";
pub(super) const NOT_READY: &str = "ZE008";

/// Creates the table `report`, whose rows have the scopes `r/{id}`.
pub(super) const REPORT: &str = "CREATE TABLE report (id int, body text);
    GRANT SELECT, INSERT, UPDATE ON report TO app; SELECT epoch_guard.protect('report', 'r/{id}');";

/// Makes the guard stop challenging the certificates that are issued from now on. Otherwise
/// `admit_at_once` would admit nothing in the server's first 30 s.
pub(super) const NO_SKEW: &str = "SELECT epoch_guard.configure('skew', '0');";

/// The database `db` on a server of its own. Its guard trusts `first_bundle`.
pub(super) struct Database {
    pub(super) postgres: Postgres,
    /// The trust bundles that the guard has imported, as `epochctl key bundle` prints them.
    pub(super) chain: String,
    /// A superuser's connection, which is never left in a transaction.
    pub(super) admin: Client,
}

impl Database {
    /// Installs the guard, and then runs `setup` as the superuser.
    pub(super) async fn new(setup: &str) -> Result<Self> {
        Self::on(Postgres::start().await?, setup).await
    }

    pub(super) async fn on(postgres: Postgres, setup: &str) -> Result<Self> {
        Self::at_version(VERSION, postgres, setup).await
    }

    pub(super) async fn at_version(version: i32, postgres: Postgres, setup: &str) -> Result<Self> {
        let chain = json!({ "bundles": [first_bundle(now_s())] }).to_string();
        let pin = pin().to_string();
        let install = postgres.guarded_database_at(version, "db", &pin, &chain);
        install.await?;
        postgres.sql("db", setup).await?;
        let admin = connect(&postgres.url("test", "db")).await?;
        Ok(Self {
            postgres,
            chain,
            admin,
        })
    }

    pub(super) async fn connect(&self, user: &str) -> Result<Client> {
        connect(&self.postgres.url(user, "db")).await
    }

    /// Returns a connection whose transaction is still open after `sql`.
    pub(super) async fn open(&self, user: &str, sql: &str) -> Result<Client> {
        let client = self.connect(user).await?;
        run(&client, &format!("BEGIN; {sql}")).await?;
        Ok(client)
    }

    /// Returns the value of an SQL expression, as text. NULL gives an empty text.
    pub(super) async fn value(&self, expression: &str) -> Result<String> {
        let sql = format!("SELECT coalesce(({expression})::text, '')");
        Ok(self.admin.query_one(&sql, &[]).await?.get(0))
    }

    /// Waits until an SQL condition is true.
    pub(super) async fn until(&self, condition: &str) -> Result<()> {
        let holds = async || {
            ensure!(self.value(condition).await? == "true");
            Ok(())
        };
        wait::until(condition, holds).await
    }

    /// Waits until `count` connections wait for a lock.
    pub(super) async fn until_blocked(&self, count: usize) -> Result<()> {
        let blocked = format!("SELECT count(*) = {count} FROM pg_locks WHERE NOT granted");
        self.until(&blocked).await
    }

    /// Returns the problems that fail `epochctl guard status`, and its warnings of a cutoff.
    pub(super) async fn alarms(&self) -> Result<String> {
        let alarms = "SELECT string_agg(problem, '; ') FROM epoch_guard.problems()
            WHERE blocks OR problem ~ 'may lack fences'";
        self.value(alarms).await
    }
}

/// Returns a certificate that the guard has not seen yet. It was issued before the test began, so
/// after any cutoff it gets `NOT_READY`.
pub(super) fn early_certificate(scope: &str, epoch: u64) -> String {
    let mut claims = claims(scope, epoch);
    claims["iat"] = (now_s() - 600).into();
    claims["jti"] = fastrand::u64(..).to_string().into();
    signed(&[1], "epoch+jwt", &claims)
}

/// Returns a statement that admits an `early_certificate`. Once the statement has committed, its
/// certificate is known.
pub(super) fn admission(scope: &str, epoch: u64) -> String {
    let certificate = early_certificate(scope, epoch);
    format!("SELECT FROM epoch_guard.admit('{certificate}', '{scope}');")
}

/// Runs statements that must succeed.
pub(super) async fn run(client: &Client, sql: &str) -> Result<()> {
    let result = wait::bounded("the statements end", client.batch_execute(sql)).await;
    result.and_then(|it| Ok(it?)).context(sql.to_owned())
}

/// Runs statements, and returns the SQLSTATE of their error, or `OK`.
pub(super) async fn attempt(client: &Client, sql: &str) -> Result<String> {
    let result = wait::bounded("the statements end", client.batch_execute(sql)).await;
    let Err(error) = result.context(sql.to_owned())? else {
        return Ok(OK.to_owned());
    };
    let code = error.code().map(|code| code.code().to_owned());
    code.with_context(|| format!("{sql}: {error:?}"))
}
