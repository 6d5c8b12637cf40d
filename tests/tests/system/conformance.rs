//! This file runs the conformance suite on every guard, and tests the PostgreSQL guard's Rust
//! interface.

mod batch;
mod bypass;
mod courier;
mod dropped;
#[path = "../../../crates/epochd/docs/examples/guarded_write.rs"]
mod example;
mod ledger;
mod library;
mod outside;
mod paused;
mod planted;
mod postgres;
mod round_trips;
mod server;
mod sqlite;

use anyhow::{Result, anyhow, ensure};
use epoch_guard::conformance::{Failure, INTERLEAVINGS_DEFAULT, Report, Suite};
use epoch_guard::postgres::Isolation;
use epoch_tests::setting::setting;
use sqlx::PgConnection;
use tokio_postgres::Client;

use self::postgres::{Driver, PostgresNotes};
use self::server::{DatabaseRoute, NotesDatabase};

/// The number of interleavings in a short run. It is small because each interleaving makes
/// PostgreSQL verify two new certificates.
const INTERLEAVINGS_SHORT: u64 = 25;

fn is_long() -> Result<bool> {
    Ok(setting("EPOCHD_LONG", 0)? != 0)
}

fn any(failure: Failure) -> anyhow::Error {
    anyhow!(failure)
}

fn suite() -> Result<Suite> {
    let count = match is_long()? {
        true => INTERLEAVINGS_DEFAULT,
        false => INTERLEAVINGS_SHORT,
    };
    Ok(Suite::new().map_err(any)?.with_interleavings(count))
}

fn passed(what: &str, report: &Report) -> Result<()> {
    println!("{what}\n{report}");
    ensure!(report.passed(), "{what}\n{report}");
    Ok(())
}

fn conforms<D: Driver>(suite: Suite, route: DatabaseRoute, isolation: Isolation) -> Result<()> {
    let server = NotesDatabase::start(&suite.pin(), suite.bundle(), route)?;
    let report = suite.run(&PostgresNotes::<D>::new(&server, isolation));
    passed(&format!("{}, {route:?}, {isolation:?}", D::NAME), &report)
}

/// The long run, which tests every driver and every route.
fn conforms_everywhere(isolation: Isolation) -> Result<()> {
    for route in [DatabaseRoute::Direct, DatabaseRoute::PgBouncer] {
        conforms::<Client>(suite()?, route, isolation)?;
        conforms::<PgConnection>(suite()?, route, isolation)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn postgresql_conforms_at_read_committed() -> Result<()> {
    if is_long()? {
        return conforms_everywhere(Isolation::ReadCommitted);
    }
    conforms::<PgConnection>(suite()?, DatabaseRoute::PgBouncer, Isolation::ReadCommitted)
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn postgresql_conforms_at_repeatable_read() -> Result<()> {
    if is_long()? {
        return conforms_everywhere(Isolation::RepeatableRead);
    }
    let races = suite()?.only(&["takeover at every step", "race on the first write"]);
    conforms::<Client>(races, DatabaseRoute::PgBouncer, Isolation::RepeatableRead)
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "needs tools (postgres, pgbouncer): run scripts/test long"]
    fn postgresql_conforms_at_serializable() -> Result<()> {
        if is_long()? {
            return conforms_everywhere(Isolation::Serializable);
        }
        // The vectors send one request at a time, so the isolation level makes no difference to them.
        let names = Suite::names().filter(|name| *name != "decision vectors");
        let suite = suite()?.only(&names.collect::<Vec<_>>());
        conforms::<Client>(suite, DatabaseRoute::Direct, Isolation::Serializable)
    }
}
