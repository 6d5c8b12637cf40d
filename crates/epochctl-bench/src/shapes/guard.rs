//! Measures the guard's cost. One client updates one row in a durable transaction, both without the
//! guard and through the guard's library. The guarded update uses a certificate that the guard has
//! seen before. On PostgreSQL, a batch job then writes to many scopes whose certificates are new.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use epoch_guard::postgres::{self, PostgresGuard, Schema, install_sql};
use epoch_guard::sqlite::{self, SqliteGuard, SqliteSettings};
use epochctl_drill::launcher::postgres::{LocalPostgres, PostgresOptions, is_installed};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use super::verify::{Issued, time_us};
use crate::Settings;
use crate::figure::{Figure, Findings};

const COST: Figure = Figure::cost("time over a bare write's", "");
const JOB: Figure = Figure::cost("whole job", "ms/scope");
const LOCKED: Figure = Figure::cost("its transaction", "ms/scope");
/// The number of scopes in the batch job, unless `--held` gives a lower number.
const BATCH_SIZE_MAX: u64 = 1_000;
const USER: &str = "bench";
const TABLES: &str = "
    CREATE TABLE bare (scope text PRIMARY KEY, body bigint);
    CREATE TABLE guarded (scope text PRIMARY KEY, body bigint);";
const UPDATE_BARE: &str = "UPDATE bare SET body = body + 1 WHERE scope = $1";
const UPDATE_GUARDED: &str = "UPDATE guarded SET body = body + 1 WHERE scope = $1";
const INSERT_BARE: &str = "INSERT INTO bare VALUES ($1, 0)";
const INSERT_GUARDED: &str = "INSERT INTO guarded VALUES ($1, 0)";

pub(super) async fn measure(settings: &Settings) -> Result<Findings> {
    let batch_size = settings.held.iter().copied().fold(BATCH_SIZE_MAX, u64::min);
    let issued = Issued::new(settings, batch_size).await?;
    let mut findings = Findings::default();
    let [bare_us, guarded_us] = on_sqlite(settings, &issued).await?;
    add_times(&mut findings, "SQLite", bare_us, &[("guarded", guarded_us)]);
    if is_installed() {
        on_postgres(settings, &issued, &mut findings).await?;
    } else {
        let remark = "the guard on PostgreSQL was left out: its server programs are not installed";
        findings.remarks.push(remark.to_owned());
    }
    Ok(findings)
}

fn add_times(findings: &mut Findings, database: &str, bare_us: f64, guarded: &[(&str, f64)]) {
    findings.add(&format!("{database}, bare"), [(Figure::TIME, bare_us)]);
    for &(way, time_us) in guarded {
        let figures = [(Figure::TIME, time_us), (COST, time_us / bare_us)];
        findings.add(&format!("{database}, {way}"), figures);
    }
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
    for insert in [INSERT_BARE, INSERT_GUARDED] {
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
            now_ms: epoch_os::clock::unix_ms(),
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

async fn on_postgres(settings: &Settings, issued: &Issued, findings: &mut Findings) -> Result<()> {
    let options = PostgresOptions::durable(USER, &settings.data);
    let server = LocalPostgres::launch(options).await.context(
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
    // Insert the row through the guard. If the row existed before `protect`, the guard would
    // challenge the certificates, which were issued before `protect`.
    let mut transaction = connection.begin().await?;
    guard.admit(&mut transaction, &write).await?;
    let insert = sqlx::query(INSERT_GUARDED).bind(scope);
    insert.execute(&mut *transaction).await?;
    transaction.commit().await?;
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
    let admitted_us = time_us(settings, async || {
        let mut transaction = connection.begin().await?;
        guard.admit(&mut transaction, &write).await?;
        let update = sqlx::query(UPDATE_GUARDED).bind(scope);
        let rows = update.execute(&mut *transaction).await?.rows_affected();
        transaction.commit().await?;
        check(rows)
    })
    .await?;
    let guarded = [("guarded", guarded_us), ("own transaction", admitted_us)];
    add_times(findings, "PostgreSQL", bare_us, &guarded);
    findings.add("PostgreSQL, batch", batch(&mut connection, issued).await?);
    Ok(())
}

/// Inserts a row for each scope of the batch, in one transaction.
async fn batch(connection: &mut PgConnection, issued: &Issued) -> Result<[(Figure, f64); 2]> {
    let grants: Vec<_> = issued
        .batch
        .iter()
        .map(|(scope, certificate)| (scope, certificate.as_str()))
        .collect();
    let scopes: Vec<_> = grants.iter().map(|(scope, _)| scope.as_str()).collect();
    let guard = PostgresGuard::default();
    let began = epoch_os::clock::boot();
    let written = guard.write_many(connection, &grants, async |transaction| {
        let insert = sqlx::query("INSERT INTO guarded SELECT unnest($1), 0").bind(&scopes);
        insert.execute(&mut **transaction).await?;
        let age = sqlx::query_scalar("SELECT date_part('epoch', clock_timestamp() - now())");
        let age_s: f64 = age.fetch_one(&mut **transaction).await?;
        Ok::<_, sqlx::Error>((age_s, epoch_os::clock::boot()))
    });
    let (age_s, commit_began) = written.await?;
    let seconds = [
        (JOB, epoch_os::clock::since(began).as_secs_f64()),
        (
            LOCKED,
            age_s + epoch_os::clock::since(commit_began).as_secs_f64(),
        ),
    ];
    Ok(seconds.map(|(figure, seconds)| (figure, seconds * 1e3 / scopes.len() as f64)))
}

/// Installs the guard and the tables, and returns the connection.
async fn install(server: &LocalPostgres, issued: &Issued) -> Result<PgConnection> {
    let mut connection = PgConnection::connect_with(&server.socket_options(USER)).await?;
    for script in [install_sql(&Schema::default()), TABLES.to_owned()] {
        let script = sqlx::raw_sql(AssertSqlSafe(script));
        script.execute(&mut connection).await?;
    }
    let statements = [
        (INSERT_BARE, issued.scope.to_string()),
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
    for (sql, argument) in statements {
        let statement = sqlx::query(sql).bind(argument);
        statement.execute(&mut connection).await?;
    }
    Ok(connection)
}
