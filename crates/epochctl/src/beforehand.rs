//! What the cluster has before a command changes it.
//!
//! A call whose answer is lost is sent again, and the repeat finds nothing left to remove. By its answer
//! alone, a removal that worked would look like a misspelt name. So a command looks first.
//!
//! A look that fails gives `None` or `false`, and must not stop the command: a leaked token has to go even
//! if the node refuses long lists.

use epoch_client::Client;
use epoch_core::NodeId;
use epoch_proto::v1;

use crate::permission::all_principals;

pub(crate) async fn has_permission(client: &Client, name: &str, prefix: &str) -> bool {
    let found = principal(client, name).await;
    found.is_some_and(|it| it.permissions.iter().any(|it| it.prefix == prefix))
}

pub(crate) async fn has_token(client: &Client, name: &str, label: &str) -> bool {
    let found = principal(client, name).await;
    found.is_some_and(|it| it.tokens.iter().any(|token| token.label == label))
}

async fn principal(client: &Client, name: &str) -> Option<v1::Principal> {
    let all = all_principals(client).await.ok()?;
    all.into_iter().find(|it| it.principal == name)
}

pub(crate) async fn has_rule(client: &Client, name: &str) -> Option<bool> {
    let listed = client.list_identity_rules(v1::ListIdentityRulesRequest {});
    let rules = listed.await.ok()?.rules;
    Some(rules.iter().any(|rule| rule.name == name))
}

pub(crate) async fn has_member(client: &Client, node: NodeId) -> bool {
    let status = client.status().await;
    status.is_ok_and(|status| status.nodes.iter().any(|member| member.id == node))
}

/// The ids of the signing keys that are not retired.
pub(crate) async fn live_keys(client: &Client) -> Vec<String> {
    let listed = client.keys(v1::KeysRequest { current: true }).await;
    let keys = listed.map(|answer| answer.keys).unwrap_or_default();
    let live = keys.into_iter().filter(|key| key.state != "retiring");
    live.map(|key| key.kid).collect()
}
