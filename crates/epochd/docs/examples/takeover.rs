//! Worker B takes over from worker A, whose late write is refused. Run: `scripts/example rust`

use std::env;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use epoch_client::{
    Client, Endpoint, Grant, Options, Reason, Session, TrustFollower, TrustSettings,
};
use epoch_guard::sqlite::{SqliteGuard, SqliteSettings, Write, WriteError};
use rusqlite::Connection;

const SCOPE: &str = "reports/note";
const TTL: Duration = Duration::from_secs(10);
const USAGE: &str = "usage: takeover HOST:PORT PIN";

#[tokio::main]
async fn main() -> Result<()> {
    let endpoint: Endpoint = env::args().nth(1).context(USAGE)?.parse()?;
    let pin = env::args().nth(2).context(USAGE)?.parse()?;

    let client = Client::connect([endpoint], Options::default())?;
    let trust = TrustFollower::start(client.clone(), pin, TrustSettings::default()).await?;
    let guard = SqliteGuard::new(trust.verifier().clone(), SqliteSettings::default());
    let mut db = Connection::open_in_memory()?;
    db.execute("CREATE TABLE report (id PRIMARY KEY, body)", ())?;
    SqliteGuard::install(&db)?;
    SqliteGuard::protect(&db, "report")?;

    let session_a = client.open_session(&"A".parse()?, TTL).await?;
    let grant_a = take(&session_a, &guard, &mut db).await?;
    println!("A holds {SCOPE}");
    session_a.close().await?; // as if A had stalled until its session expired

    let session_b = client.open_session(&"B".parse()?, TTL).await?;
    let grant_b = take(&session_b, &guard, &mut db).await?;
    println!("B holds {SCOPE}");
    save(&grant_b, &guard, &mut db, "B")?;
    save(&grant_a, &guard, &mut db, "A")?; // the late write
    session_b.close().await?;

    let body: String = db.query_row("SELECT body FROM report", (), |row| row.get(0))?;
    println!("the report is {body}");
    Ok(())
}

async fn take(session: &Session, guard: &SqliteGuard, db: &mut Connection) -> Result<Grant> {
    let scope = SCOPE.parse()?;
    let request = session.request(&scope).wait(Duration::from_secs(30));
    let grant = request.send().await?;
    // Raise the barrier: from here on, no earlier holder can write.
    guard.advance(db, &scope, &*grant.certificate(), now_ms()?)?;
    Ok(grant)
}

fn save(grant: &Grant, guard: &SqliteGuard, db: &mut Connection, worker: &str) -> Result<()> {
    let certificate: &str = &grant.certificate();
    let write = Write {
        scope: &SCOPE.parse()?,
        certificate: certificate.into(),
        intent: None,
        expected_revision: None,
        now_ms: now_ms()?,
    };
    let body = format!("by {worker}");
    let written = guard.write(db, &write, |transaction| {
        transaction.execute("REPLACE INTO report VALUES ('note', ?1)", [body])?;
        Ok::<_, rusqlite::Error>(Vec::new()) // what a retry of an intent would get
    });
    if let Err(WriteError::Guard(refusal)) = &written
        && refusal.reason() == Reason::EpochSuperseded
    {
        println!("{worker} is refused: {}", refusal.reason());
        return Ok(());
    }
    written?;
    Ok(())
}

fn now_ms() -> Result<u64> {
    Ok(UNIX_EPOCH.elapsed()?.as_millis().try_into()?)
}
