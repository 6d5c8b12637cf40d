//! The conformance suite on every guard, and the PostgreSQL guard's Rust interface.

mod dropped;
#[path = "../../../crates/epochd/docs/examples/guarded_write.rs"]
mod example;
mod library;
mod paused;
mod planted;
mod postgres;
mod server;
mod sqlite;
mod ways;

use anyhow::{Result, anyhow, ensure};
use epoch_guard::conformance::{Failure, INTERLEAVINGS_DEFAULT, Report, Suite};
use epoch_guard::postgres::Isolation;
use epoch_tests::setting::setting;
use sqlx::PgConnection;
use tokio_postgres::Client;

use self::postgres::{Driver, Notes};
use self::server::{Route, Server};

/// Each interleaving makes PostgreSQL verify two new certificates.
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

#[allow(clippy::print_stdout, reason = "the report has the counts and times")]
fn passed(what: &str, report: &Report) -> Result<()> {
    println!("{what}\n{report}");
    ensure!(report.passed(), "{what}\n{report}");
    Ok(())
}

fn conforms<D: Driver>(suite: Suite, route: Route, isolation: Isolation) -> Result<()> {
    let server = Server::start(&suite.pin(), suite.bundle(), route)?;
    let report = suite.run(&Notes::<D>::new(&server, isolation));
    passed(&format!("{}, {route:?}, {isolation:?}", D::NAME), &report)
}

/// A short run tests one driver and route at each level. A long run tests all of them.
fn conforms_everywhere(isolation: Isolation, short: fn(Isolation) -> Result<()>) -> Result<()> {
    if !is_long()? {
        return short(isolation);
    }
    for route in [Route::Direct, Route::PgBouncer] {
        conforms::<Client>(suite()?, route, isolation)?;
        conforms::<PgConnection>(suite()?, route, isolation)?;
    }
    Ok(())
}

#[test]
fn postgresql_conforms_at_read_committed() -> Result<()> {
    conforms_everywhere(Isolation::ReadCommitted, |isolation| {
        conforms::<PgConnection>(suite()?, Route::PgBouncer, isolation)
    })
}

#[test]
fn postgresql_conforms_at_repeatable_read() -> Result<()> {
    conforms_everywhere(Isolation::RepeatableRead, |isolation| {
        let races = suite()?.only(&["takeover at every step", "race on the first write"]);
        conforms::<Client>(races, Route::PgBouncer, isolation)
    })
}

#[test]
fn postgresql_conforms_at_serializable() -> Result<()> {
    conforms_everywhere(Isolation::Serializable, |isolation| {
        conforms::<Client>(suite()?, Route::Direct, isolation)
    })
}
