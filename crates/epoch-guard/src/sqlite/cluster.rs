//! The cluster that a file belongs to.
//!
//! Invariant: only one cluster's certificates raise a file's fences. A younger cluster has a higher
//! incarnation, so one write of its worker would shut the file's own holders out for good.

use epoch_core::{Certificate, ClusterId, Refusal, Scope};
use rusqlite::{Connection, named_params};

use super::error::GuardError;
use super::statement::{execute, query_row};
use super::{schema, sweep};
use crate::sqlite_format as sql;

const NAME_STEP: &str = "name the cluster";

/// Returns the cluster that the file names, if any.
pub(super) fn named(connection: &Connection) -> Result<Option<ClusterId>, GuardError> {
    schema::check(connection)?;
    match schema::has(connection, sql::HAS_CLUSTER)? {
        true => read(connection),
        false => Ok(None),
    }
}

pub(super) fn set(connection: &Connection, cluster: ClusterId) -> Result<(), GuardError> {
    let transaction = schema::begin_checked(connection)?;
    let cluster = cluster.to_string();
    execute(&transaction, NAME_STEP, sql::CLUSTER, [])?;
    execute(&transaction, NAME_STEP, sql::SET_CLUSTER, [cluster])?;
    schema::commit(transaction)
}

/// Runs the checks that precede the fencing decision, in a transaction that has the write lock. The
/// cluster comes first, because another cluster's epochs cannot be compared with a floor or a fence.
pub(super) fn first_refusal(
    connection: &Connection,
    scope: &Scope,
    certificate: &Certificate,
) -> Result<Option<Refusal>, GuardError> {
    let presented = certificate.claims().cluster();
    execute(connection, NAME_STEP, sql::CLUSTER, [])?;
    let named = read(connection)?;
    let is_own = match named {
        Some(named) => named == presented,
        None => adopt(connection, certificate)?,
    };
    if !is_own {
        return Ok(Some(Refusal::WrongCluster { named, presented }));
    }
    sweep::floor_refusal(connection, scope, certificate)
}

fn read(connection: &Connection) -> Result<Option<ClusterId>, GuardError> {
    let step = "read the cluster";
    let text: Option<String> =
        query_row(connection, step, sql::READ_CLUSTER, [], |row| row.get(0))?;
    let cluster = text.as_deref().map(str::parse::<ClusterId>).transpose();
    cluster.map_err(|error| GuardError::Corrupt {
        table: "epoch_cluster",
        detail: error.to_string(),
    })
}

/// Names the certificate's cluster, and returns true, if the file's fences prove it to be the owner.
fn adopt(connection: &Connection, certificate: &Certificate) -> Result<bool, GuardError> {
    let params = named_params! {
        ":cluster": certificate.claims().cluster().to_string(),
        ":incarnation": certificate.incarnation().to_string(),
    };
    Ok(execute(connection, NAME_STEP, sql::ADOPT_CLUSTER, params)? == 1)
}
