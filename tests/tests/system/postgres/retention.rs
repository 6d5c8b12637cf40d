//! Intents expire, and one-time scopes are forgotten.
//!
//! No test waits for an age: the procedure `pass` moves the stored times back instead. Most epochs
//! are small numbers, and so date from 1970. Their certificates are nevertheless fresh, as they
//! would be after a rollback of the cluster's disks or with the guard's clock set back. So only a
//! floor (the minimum epoch that a forgotten scope leaves behind) can refuse them.

mod floors;
mod intents;
mod operation;
mod sweep;

use anyhow::{Result, ensure};
use epoch_guard::postgres::SqlRefusal;
use epoch_tests::postgres::Postgres;
use epoch_tests::{clock, wait};
use tokio_postgres::{Client, SimpleQueryMessage};

use super::{certificate, connect, first_bundle, guarded, now_s};

const LEVELS: [&str; 3] = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"];
const BELOW_FLOOR: &str = "EPOCH_SUPERSEDED floor";
const SERIALIZATION_FAILURE: &str = "40001";

const SETUP: &str = "SET search_path = epoch_guard, public;
    SELECT configure('patience', '1 hour'), allow_gateway('app'), forget('jobs/', '30d');
    CREATE PROCEDURE public.pass(span interval) LANGUAGE sql AS $$
        UPDATE fence SET admitted_in = admitted_in - duration_ms(span), raised_at = raised_at - span;
        UPDATE intent SET recorded_at = recorded_at - span;
        UPDATE failure SET used_at = used_at - span, failed_at = failed_at - span;
        UPDATE call SET resolved_at = resolved_at - span;
        UPDATE sweep_pass SET began_ms = began_ms - duration_ms(span);
        SELECT setval('next_sweep_ms', 0);
    $$;
    SET TimeZone = UTC";

/// A database whose guard forgets the scopes under `jobs/` after 30 days. It has one connection as
/// a superuser and one as a gateway.
struct Database {
    postgres: Postgres,
    admin: Client,
    app: Client,
}

impl Database {
    async fn new() -> Result<Self> {
        let postgres = guarded(&first_bundle(now_s())).await?;
        let admin = connect(&postgres.url("test", "db")).await?;
        admin.batch_execute(SETUP).await?;
        let app = connect(&postgres.url("app", "db")).await?;
        Ok(Self {
            postgres,
            admin,
            app,
        })
    }

    async fn run(&self, sql: &str) -> Result<()> {
        Ok(self.admin.batch_execute(sql).await?)
    }

    async fn read(&self, sql: &str) -> String {
        answer(&self.admin, sql).await
    }

    async fn write(&self, sql: &str) -> String {
        answer(&self.app, sql).await
    }

    /// Returns a transaction that has taken its snapshot.
    async fn open(&self, user: &str, level: &str) -> Result<Client> {
        let client = connect(&self.postgres.url(user, "db")).await?;
        let begin = format!("BEGIN ISOLATION LEVEL {level}; SELECT 1");
        client.batch_execute(&begin).await?;
        Ok(client)
    }

    async fn pass(&self, span: &str) -> Result<()> {
        self.run(&format!("CALL pass('{span}')")).await
    }

    /// Lets `span` pass, and then commits a write to another scope, which triggers the sweep.
    async fn pass_and_sweep(&self, span: &str) -> Result<()> {
        self.pass(span).await?;
        Ok(self.app.batch_execute(&bystander()).await?)
    }

    async fn scopes_in(&self, table: &str) -> String {
        let list = "string_agg(scope, ' ' ORDER BY scope)";
        self.read(&format!(
            "SELECT {list} FROM {table} WHERE scope <> 'bystander'"
        ))
        .await
    }

    async fn until_blocked(&self) -> Result<()> {
        wait::until("a writer waits", async || {
            ensure!(self.read("SELECT bool_and(granted) FROM pg_locks").await == "f");
            Ok(())
        })
        .await
    }
}

/// Runs `sql`. Returns the first value of the last row, or a refusal's reason and check, or another
/// error's SQLSTATE.
async fn answer(client: &Client, sql: &str) -> String {
    match client.simple_query(sql).await {
        Ok(messages) => {
            let last = messages.iter().rev().find_map(|message| match message {
                SimpleQueryMessage::Row(row) => Some(row.get(0)),
                _ => None,
            });
            last.flatten().unwrap_or_default().to_owned()
        }
        Err(error) => match SqlRefusal::find(&error) {
            Some(refusal) => format!("{} {}", refusal.reason, refusal.check),
            None => error.code().map_or("?", |code| code.code()).to_owned(),
        },
    }
}

fn epoch_now() -> u64 {
    clock::unix_ms() << 10
}

/// Builds SQL that admits a write. The SQL returns the revision.
fn admit(scope: &str, epoch: u64) -> String {
    let certificate = certificate(scope, epoch);
    format!("SELECT revision FROM epoch_guard.admit('{certificate}', '{scope}');")
}

/// Like [`admit`], with an intent. A replay returns the first write's revision.
fn admit_once(scope: &str, epoch: u64) -> String {
    let certificate = certificate(scope, epoch);
    format!("SELECT revision FROM epoch_guard.admit('{certificate}', '{scope}', 'once');")
}

fn bystander() -> String {
    admit("bystander", epoch_now())
}

/// Builds SQL that confirms the grant, and begins the call `md5(scope)` with the intent `call`. The
/// SQL returns whether the call is to be sent.
fn begin_call(scope: &str, epoch: u64) -> String {
    let grant = format!("'{}', '{scope}'", certificate(scope, epoch));
    format!(
        "SELECT epoch_guard.begin_call({grant}, jsonb_build_object('id', md5('{scope}'), 'intent', 'call',
            'replays_failures', true, 'payload_sha256', repeat('0', 64), 'summary', '', 'lease_ms', 600000),
            epoch_guard.confirm_grant({grant}, NULL) #>> '{{unconfirmed,challenge}}') ->> 'begun' = 'in_flight';"
    )
}

const DONE: &str = "'outcome', NULL, NULL";
const IN_DOUBT: &str = "NULL, 'time-out', NULL";
const RESOLVED_NOT_DONE: &str = "NULL, NULL, 'operator'";

fn finish_call(scope: &str, how: &str) -> String {
    format!("SELECT revision FROM epoch_guard.finish_call(md5('{scope}')::uuid, {how}, '');")
}
