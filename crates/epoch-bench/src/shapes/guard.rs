//! One client updates one row in a durable transaction: bare, and through the guard's library with
//! a certificate that the guard has seen before.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use epoch_drill::clock;
use epoch_drill::local::postgres::{Daemon, is_installed};
use epoch_guard::postgres::{self, PostgresGuard, STEPS, Schema};
use epoch_guard::sqlite::{self, SqliteGuard, SqliteSettings};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use super::verify::{Issued, time_us};
use crate::Settings;
use crate::figure::{Figure, Findings};

const COST: Figure = Figure::cost("time over a bare write's", "");
const USER: &str = "bench";
const TABLES: &str = "
    CREATE TABLE bare (scope text PRIMARY KEY, body bigint);
    CREATE TABLE guarded (scope text PRIMARY KEY, body bigint);";
const UPDATE_BARE: &str = "UPDATE bare SET body = body + 1 WHERE scope = $1";
const UPDATE_GUARDED: &str = "UPDATE guarded SET body = body + 1 WHERE scope = $1";
const INSERTS: [&str; 2] = [
    "INSERT INTO bare VALUES ($1, 0)",
    "INSERT INTO guarded VALUES ($1, 0)",
];

pub(super) async fn measure(settings: &Settings) -> Result<Findings> {
    let issued = Issued::new(settings).await?;
    let mut findings = Findings::default();
    let mut times = vec![("SQLite", on_sqlite(settings, &issued).await?)];
    if is_installed() {
        times.push(("PostgreSQL", on_postgres(settings, &issued).await?));
    } else {
        let note = "the guard on PostgreSQL was left out: its server programs are not installed";
        findings.notes.push(note.to_owned());
    }
    for (database, [bare_us, guarded_us]) in times {
        findings.add(&format!("{database}, bare"), [(Figure::TIME, bare_us)]);
        let guarded = [(Figure::TIME, guarded_us), (COST, guarded_us / bare_us)];
        findings.add(&format!("{database}, guarded"), guarded);
    }
    Ok(findings)
}

fn check(rows: u64) -> Result<()> {
    ensure!(rows == 1, "an update changed {rows} rows");
    Ok(())
}

async fn on_sqlite(settings: &Settings, issued: &Issued) -> Result<[f64; 2]> {
    let folder = tempfile::TempDir::with_prefix_in("epochd-sqlite-", &settings.data)?;
    let mut connection = rusqlite::Connection::open(folder.path().join("bench.db"))?;
    connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;")?;
    connection.execute_batch(TABLES)?;
    let scope = [issued.scope.as_str()];
    for insert in INSERTS {
        connection.execute(insert, scope)?;
    }
    SqliteGuard::install(&connection)?;
    SqliteGuard::protect(&connection, "guarded")?;
    let bare_us = time_us(settings, async || {
        let transaction = connection.transaction()?;
        let rows = transaction.prepare_cached(UPDATE_BARE)?.execute(scope)?;
        transaction.commit()?;
        check(rows as u64)
    })
    .await?;
    let guard = SqliteGuard::new(Arc::clone(&issued.verifier), SqliteSettings::default());
    let guarded_us = time_us(settings, async || {
        let write = sqlite::Write {
            scope: &issued.scope,
            certificate: issued.certificate.as_str().into(),
            intent: None,
            expected_revision: None,
            now_ms: clock::unix_ms(),
        };
        let mut rows = 0;
        guard.write(&mut connection, &write, |transaction| {
            rows = transaction.prepare_cached(UPDATE_GUARDED)?.execute(scope)?;
            Ok::<_, rusqlite::Error>(Vec::new())
        })?;
        check(rows as u64)
    })
    .await?;
    Ok([bare_us, guarded_us])
}

async fn on_postgres(settings: &Settings, issued: &Issued) -> Result<[f64; 2]> {
    let server = Daemon::durable_postgres(&settings.data, USER).await.context(
        "cannot start PostgreSQL, which needs a --data-dir with a short path that, under root, the \
         user nobody can enter",
    )?;
    let mut connection = install(&server, issued).await?;
    let scope = issued.scope.as_str();
    let bare_us = time_us(settings, async || {
        let mut transaction = connection.begin().await?;
        let update = sqlx::query(UPDATE_BARE).bind(scope);
        let rows = update.execute(&mut *transaction).await?.rows_affected();
        transaction.commit().await?;
        check(rows)
    })
    .await?;
    let guard = PostgresGuard::default();
    let write = postgres::Write {
        scope: &issued.scope,
        certificate: Some(&issued.certificate),
        intent: None,
        expected_revision: None,
    };
    let guarded_us = time_us(settings, async || {
        let mut rows = 0;
        let written = guard.write(&mut connection, &write, async |transaction| {
            let update = sqlx::query(UPDATE_GUARDED).bind(scope);
            rows = update.execute(&mut **transaction).await?.rows_affected();
            Ok::<_, sqlx::Error>(Vec::new())
        });
        written.await?;
        check(rows)
    })
    .await?;
    Ok([bare_us, guarded_us])
}

/// Installs the guard and the tables, and returns the connection.
async fn install(server: &Daemon, issued: &Issued) -> Result<PgConnection> {
    let mut connection = PgConnection::connect_with(&server.socket_options(USER)).await?;
    let steps = STEPS.iter().map(|step| step.sql(&Schema::default()));
    for script in steps.chain([TABLES.to_owned()]) {
        let script = sqlx::raw_sql(AssertSqlSafe(script));
        script.execute(&mut connection).await?;
    }
    let inserts = INSERTS.map(|insert| (insert, issued.scope.to_string()));
    let trust = [
        ("SELECT epoch_guard.pin($1)", issued.pin.to_string()),
        (
            "SELECT epoch_guard.import_bundles($1::jsonb)",
            issued.chain.to_string(),
        ),
        (
            "SELECT epoch_guard.protect('guarded', $1)",
            "{scope}".to_owned(),
        ),
    ];
    for (sql, argument) in inserts.into_iter().chain(trust) {
        let statement = sqlx::query(sql).bind(argument);
        statement.execute(&mut connection).await?;
    }
    Ok(connection)
}
