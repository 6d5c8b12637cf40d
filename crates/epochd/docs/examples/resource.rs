//! A resource that verifies certificates, and guards a table in SQLite.

use std::time::UNIX_EPOCH;

use epoch_client::{Client, Scope, TrustFollower, TrustSettings};
use epoch_guard::sqlite::{SqliteGuard, SqliteSettings, Write};
use rusqlite::{Connection, OptionalExtension as _};

pub(crate) async fn follow(client: Client, pin: &str) -> anyhow::Result<TrustFollower> {
    let settings = TrustSettings::default();
    Ok(TrustFollower::start(client, pin.parse()?, settings).await?)
}

pub(crate) async fn epoch_of(trust: &TrustFollower, id: &str, token: &str) -> anyhow::Result<u64> {
    let certificate = trust.verify(token, now_ms()?).await?;
    let scope = Scope::parse(&format!("reports/{id}"))?;
    anyhow::ensure!(*certificate.scope() == scope, "it is for another scope");
    Ok(certificate.epoch().get())
}

fn now_ms() -> anyhow::Result<u64> {
    Ok(UNIX_EPOCH.elapsed()?.as_millis().try_into()?)
}

pub(crate) fn set_up(db: &mut Connection, trust: &TrustFollower) -> anyhow::Result<SqliteGuard> {
    db.execute(
        "CREATE TABLE IF NOT EXISTS report (id PRIMARY KEY, body)",
        (),
    )?;
    SqliteGuard::install(db)?;
    SqliteGuard::protect(db, "report")?;
    let verifier = trust.verifier().clone();
    Ok(SqliteGuard::new(verifier, SqliteSettings::default()))
}

/// A worker's read raises the fence, so that the previous holder cannot change what it returns.
pub(crate) fn load(
    guard: &SqliteGuard,
    db: &mut Connection,
    token: &str,
    id: &str,
) -> anyhow::Result<Option<String>> {
    let scope = Scope::parse(&format!("reports/{id}"))?;
    guard.advance(db, &scope, token, now_ms()?)?;
    let sql = "SELECT body FROM report WHERE id = ?1";
    Ok(db.query_row(sql, [id], |row| row.get(0)).optional()?)
}

pub(crate) fn save(
    guard: &SqliteGuard,
    db: &mut Connection,
    token: &str,
    id: &str,
    body: &str,
) -> anyhow::Result<()> {
    let write = Write {
        scope: &Scope::parse(&format!("reports/{id}"))?,
        certificate: token.into(),
        intent: None,
        expected_revision: None,
        now_ms: now_ms()?,
    };
    guard.write(db, &write, |transaction| {
        transaction.execute("REPLACE INTO report VALUES (?1, ?2)", (id, body))?;
        Ok::<_, rusqlite::Error>(Vec::new())
    })?;
    Ok(())
}
