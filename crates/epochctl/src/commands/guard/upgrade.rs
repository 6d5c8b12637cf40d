//! Performs the part of an upgrade that must lock tables while writers are using them. Each lock is
//! taken in a separate transaction, with a short time-out, so writers pause only briefly and never
//! deadlock. `guard status` lists any work that is left undone.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::database::GuardConnection;
use super::json::{cell, items};
use crate::exit::CliResult;
use crate::output::remark;

/// How long one try waits for a lock, while writers queue behind it. This is below PostgreSQL's
/// `deadlock_timeout` of one second.
const WAIT_MS: u64 = 500;

pub(super) async fn finish(connection: &mut GuardConnection) -> CliResult {
    let until = Instant::now() + connection.deadline;
    let lift = format!("SELECT to_jsonb(epoch_guard.lift_row_security({WAIT_MS}))");
    let outdated =
        "SELECT jsonb_agg(jsonb_build_array(format('%I.%I', nspname, relname), template))
        FROM epoch_guard.outdated_tables JOIN pg_class c ON c.oid = name
            JOIN pg_namespace n ON n.oid = relnamespace";
    let tables = loop {
        connection.begin_as_owner().await?;
        let tables = connection.json(outdated, &[]).await?;
        let is_done = connection.json(&lift, &[]).await? == true;
        connection.commit().await?;
        if is_done || Instant::now() >= until {
            break tables;
        }
    };
    for table in items(&tables) {
        protect_again(connection, &cell(&table[0]), &cell(&table[1])).await?;
    }
    Ok(())
}

/// Renews one table's triggers. This runs as the connecting role, which may not own the table, so a
/// failure is only a note.
async fn protect_again(connection: &mut GuardConnection, name: &str, template: &str) -> CliResult {
    let until = Instant::now() + connection.deadline;
    let sql = format!("SELECT to_jsonb(epoch_guard.protect_again($1::regclass, $2, {WAIT_MS}))");
    loop {
        connection.begin().await?;
        let renewed = connection.json(&sql, &[name, template]).await;
        // After an error, COMMIT rolls the transaction back.
        connection.commit().await?;
        match renewed {
            Ok(is_done) if is_done == true || Instant::now() >= until => return Ok(()),
            Ok(_) => sleep(Duration::from_millis(WAIT_MS)).await,
            Err(error) => {
                remark(format!("{name} keeps its old triggers: {}", error.message));
                return Ok(());
            }
        }
    }
}
