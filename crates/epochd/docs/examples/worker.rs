//! A worker that holds a scope while it reads a report in SQLite, and writes it back.

use std::time::{Duration, UNIX_EPOCH};

use epoch_client::{Client, OpenOptions};
use epoch_guard::sqlite::{SqliteGuard, Write};
use rusqlite::Connection;

pub(crate) async fn work(
    client: &Client,
    guard: &SqliteGuard,
    db: &mut Connection,
    revise: impl AsyncFnOnce(String) -> String,
) -> anyhow::Result<()> {
    let scope = "reports/note".parse()?;
    let lease = OpenOptions::new(Duration::from_secs(10));
    let request = client.hold(&scope, &"worker-7".parse()?, lease);
    let grant = request.wait(Duration::from_secs(30)).send().await?;
    // Raise the barrier before any read: from here on, no earlier holder can write.
    guard.advance(db, &scope, &*grant.certificate(), now_ms()?)?;

    let old = db.query_row("SELECT body FROM report WHERE id = 'note'", (), |row| {
        row.get(0)
    })?;
    let new = tokio::select! {
        new = revise(old) => new,
        () = grant.lost() => anyhow::bail!("another worker may hold the scope now"),
    };

    let certificate: &str = &grant.certificate();
    let write = Write {
        scope: &scope,
        certificate: certificate.into(),
        intent: None,
        expected_revision: None,
        now_ms: now_ms()?,
    };
    guard.write(db, &write, |transaction| {
        transaction.execute("UPDATE report SET body = ?1 WHERE id = 'note'", [new])?;
        Ok::<_, rusqlite::Error>(Vec::new()) // what a retry of an intent would get
    })?;
    grant.session().close().await?;
    Ok(())
}

fn now_ms() -> anyhow::Result<u64> {
    Ok(UNIX_EPOCH.elapsed()?.as_millis().try_into()?)
}
