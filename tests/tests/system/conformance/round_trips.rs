//! How often a write waits for the server.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;
use epoch_guard::postgres::PostgresGuard;
use sqlx::PgConnection;
use sqlx::postgres::PgConnectOptions;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_postgres::Client;

use super::library::{TrustedDatabase, plain};
use super::postgres::Driver;
use super::server::{DatabaseRoute, runtime};

/// Connects through a proxy. Returns the connection, and a counter of the `ReadyForQuery` messages
/// that it has received.
async fn counted<D: Driver>(url: &str) -> Result<(D, Arc<AtomicUsize>)> {
    let port = url.parse::<PgConnectOptions>()?.get_port();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = url.replace(
        &port.to_string(),
        &listener.local_addr()?.port().to_string(),
    );
    let count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&count);
    tokio::spawn(async move {
        let client = listener.accept().await?.0;
        client.set_nodelay(true)?;
        let (mut requests, mut client) = client.into_split();
        let (mut answers, mut server) = TcpStream::connect(("127.0.0.1", port)).await?.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut requests, &mut server).await });
        while let Ok(kind) = answers.read_u8().await {
            let length = answers.read_u32().await?;
            let mut body = vec![0; length as usize - 4];
            answers.read_exact(&mut body).await?;
            counter.fetch_add(usize::from(kind == b'Z'), Ordering::Relaxed);
            client
                .write_all(&[&[kind][..], &length.to_be_bytes(), &body].concat())
                .await?;
        }
        anyhow::Ok(())
    });
    Ok((D::connect(&format!("{url}?sslmode=disable")).await?, count))
}

/// Counts the round trips of a second write, from `BEGIN` to `COMMIT`. The application sends no
/// statement of its own.
async fn of_write<D: Driver>(
    setup: &TrustedDatabase,
    (connection, count): &mut (D, Arc<AtomicUsize>),
) -> Result<usize> {
    let (scope, certificate, _) = setup.grants("counted")?;
    let (guard, write) = (PostgresGuard::default(), plain(&scope, &certificate));
    for _ in 0..2 {
        count.store(0, Ordering::Relaxed);
        guard
            .write(connection, &write, async |_| Ok::<_, D::Error>(Vec::new()))
            .await?;
    }
    Ok(count.load(Ordering::Relaxed))
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn a_write_takes_no_more_round_trips_than_its_driver_needs() -> Result<()> {
    let setup = TrustedDatabase::start(DatabaseRoute::Direct)?;
    let url = setup.server.url();
    runtime()?.block_on(async {
        assert_eq!(
            of_write(&setup, &mut counted::<Client>(&url).await?).await?,
            3
        );
        let mut sqlx = counted::<PgConnection>(&url).await?;
        assert_eq!(of_write(&setup, &mut sqlx).await?, 5);
        // Prepare a named statement, as an application would. With one, a write takes one round
        // trip less.
        sqlx::query("SELECT").execute(&mut sqlx.0).await?;
        assert_eq!(of_write(&setup, &mut sqlx).await?, 4);
        Ok(())
    })
}
