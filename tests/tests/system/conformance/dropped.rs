//! This file tests that a write whose future is dropped leaves no transaction open. A write's
//! future can also be spawned.

use std::pin::pin;
use std::task::Poll;

use anyhow::{Result, ensure};
use epoch_guard::postgres::{PostgresGuard, Transaction as _};
use epoch_tests::wait;
use sqlx::postgres::PgPoolOptions;
use tokio_postgres::Client;

use super::example;
use super::library::{TrustedDatabase, plain};
use super::postgres::{APPEND, Driver};
use super::server::{DatabaseRoute, runtime};

/// Polls `future` at most `polls` times, and drops it. Returns its output if it had one by then.
async fn dropped_after<T>(mut polls: usize, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let limited = std::future::poll_fn(|context| {
        polls -= 1;
        match future.as_mut().poll(context) {
            Poll::Pending if polls == 0 => Poll::Ready(None),
            polled => polled.map(Some),
        }
    });
    limited.await
}

/// Drops a write at each of its await points in turn, until a write runs to its end.
async fn at_every_await(
    watcher: &Client,
    mut write: impl AsyncFnMut(usize) -> Result<bool>,
) -> Result<()> {
    let busy = "SELECT query FROM pg_stat_activity WHERE usename = 'app' AND state <> 'idle'";
    let (mut polls, mut never_waited) = (1, 0);
    loop {
        if write(polls).await? {
            if polls > 1 {
                return Ok(());
            }
            // The write finished in its first poll. That can happen if the server preempts this
            // process, so that each answer is ready before sqlx reads. Try again.
            never_waited += 1;
            ensure!(never_waited < 100, "the write never waited");
            continue;
        }
        wait::until("no transaction is open", async || {
            let rows = watcher.query(busy, &[]).await?;
            ensure!(rows.is_empty(), "after {polls} polls: {rows:?}");
            Ok(())
        })
        .await?;
        polls += 1;
    }
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn a_dropped_write_leaves_no_transaction_open() -> Result<()> {
    let setup = TrustedDatabase::start(DatabaseRoute::Direct)?;
    let (scope, old, new) = setup.grants("dropped")?;
    let (guard, row) = (PostgresGuard::default(), [Some("dropped"), None]);
    runtime()?.block_on(async {
        let watcher = Client::connect(&setup.server.superuser_url()).await?;
        let mut client = Client::connect(&setup.server.url()).await?;
        let pool = PgPoolOptions::new().max_connections(1);
        let pool = pool.connect(&setup.server.url()).await?;
        // The new holder is admitted. The old holder is refused, and its refusal takes a second
        // transaction.
        for (certificate, is_admitted) in [(&new, true), (&old, false)] {
            let write = plain(&scope, certificate);
            at_every_await(&watcher, async |polls| {
                let written = guard.write(&mut client, &write, async |transaction| {
                    transaction.texts(APPEND, &row).await.map(|_| Vec::new())
                });
                let result = dropped_after(polls, written).await;
                ensure!(result.as_ref().is_none_or(|r| r.is_ok() == is_admitted));
                // Statements run in order, so this call returns only after everything that the
                // write has sent has run.
                client.check_connection().await?;
                Ok(result.is_some())
            })
            .await?;
            at_every_await(&watcher, async |polls| {
                let mut connection = pool.acquire().await?;
                let written = guard.write(&mut *connection, &write, async |transaction| {
                    transaction.texts(APPEND, &row).await.map(|_| Vec::new())
                });
                let result = dropped_after(polls, written).await;
                ensure!(result.as_ref().is_none_or(|r| r.is_ok() == is_admitted));
                drop(connection);
                // Borrow the connection again, as the pool's next user would.
                drop(pool.acquire().await?);
                Ok(result.is_some())
            })
            .await?;
        }
        let notes = watcher.query("SELECT FROM note", &[]).await?.len();
        let revision = guard.fence(&mut client, &scope).await?.map(|f| f.revision);
        assert_eq!(revision, Some(u64::try_from(notes)?));
        Ok(())
    })
}

/// A write's future must be `Send`, so that it can be spawned. With async closures, it is easy to
/// lose that property by accident.
#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn a_write_and_the_manuals_example_can_be_spawned() -> Result<()> {
    let setup = TrustedDatabase::start(DatabaseRoute::Direct)?;
    let (scope, old, new) = setup.grants("notes/7")?;
    let url = setup.server.url();
    let task = async move {
        let guard = PostgresGuard::default();
        let mut client = Client::connect(&url).await?;
        let write = plain(&scope, &old);
        let written = guard.write(&mut client, &write, async |transaction| {
            transaction
                .execute(APPEND, &[&scope.as_str(), &"old"])
                .await?;
            Ok::<_, tokio_postgres::Error>(Vec::new())
        });
        assert_eq!(written.await?.revision, 1);
        let batch = guard.write_many(&mut client, &[], async |transaction| {
            transaction.batch_execute("SELECT").await
        });
        batch.await?;
        let pool = sqlx::PgPool::connect(&url).await?;
        example::raise_barrier(&pool, "7", &new).await?;
        let late = example::add_note(&pool, "7", &old, "note-2", "late").await;
        let late = late.err().map(|error| error.to_string());
        ensure!(
            late.is_some_and(|error| error.starts_with("refused (EPOCH_SUPERSEDED): epoch 41"))
        );
        for replayed in [false, true] {
            let added = example::add_note(&pool, "7", &new, "note-1", "new").await?;
            assert_eq!((added.revision, added.replayed), (2, replayed));
        }
        anyhow::Ok(())
    };
    let runtime = runtime()?;
    runtime.block_on(runtime.spawn(task))?
}
