//! `guard reseed`: tells a restored database which grants are still current.

use epoch_client::{Client, v1};
use serde_json::{Value, json};

use super::database::Connection;
use super::install::import;
use crate::chain::Chain;
use crate::exit::Failure;
use crate::output::{Output, pairs};
use crate::scope::PAGE_ROWS_MAX;

/// After the prefix: a scope that nobody holds. Revoking it gives an epoch of the present, and an
/// audit record.
const MARKER: &str = "epochd-reseed";

pub(super) async fn reseed(
    client: &Client,
    connection: &mut Connection,
    output: Output,
    prefix: &str,
) -> Result<(), Failure> {
    connection.begin_as_owner().await?;
    let chain = Chain::fetch(client, 0).await?;
    // This also proves that the endpoints are the pinned cluster's.
    import(connection, &chain).await?;
    let marker = v1::RevokeRequest {
        scope: format!("{prefix}{MARKER}"),
        ..v1::RevokeRequest::default()
    };
    // First the floor, then the list: a grant in between is above the floor, or in the list.
    let epoch = client.revoke(marker).await?.epoch;
    let grants = current_grants(client, prefix).await?;
    let count = grants.len();

    let sql = "SELECT epoch_guard.reseed((bundle ->> 'incarnation')::uuid, $1::bigint, $2::jsonb)
        FROM epoch_guard.config";
    let arguments = [&*epoch.to_string(), &Value::Array(grants).to_string()];
    connection.call(sql, &arguments).await?;
    connection.commit().await?;
    output.result(&json!({"epoch": epoch, "current_grants": count}), || {
        pairs([
            ("reseeded at epoch", epoch.to_string()),
            ("current grants", count.to_string()),
        ])
    })
}

async fn current_grants(client: &Client, prefix: &str) -> Result<Vec<Value>, Failure> {
    let (mut grants, mut page) = (Vec::new(), None);
    loop {
        let request = v1::ListRequest {
            prefix: prefix.to_owned(),
            limit: PAGE_ROWS_MAX,
            page,
            ..v1::ListRequest::default()
        };
        let listed = client.list(request).await?;
        let held = listed.scopes.iter().filter(|state| state.held);
        grants.extend(held.map(|state| json!({"scope": state.scope, "epoch": state.epoch})));
        if listed.next_page.is_none() || listed.scopes.is_empty() {
            return Ok(grants);
        }
        page = listed.next_page;
    }
}
