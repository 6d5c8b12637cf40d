//! `key retire`: removing signing keys from the bundle, by their ids or by their node.

use std::collections::BTreeSet;
use std::time::Duration;

use epoch_client::Client;
use epoch_core::{KeyId, Reason};
use epoch_proto::v1;
use tokio::time::{Instant, sleep};

use crate::args::Globals;
use crate::beforehand;
use crate::exit::{CliError, CliResult};
use crate::output::remark;

/// How long the nodes may take to sign the next bundle. They usually need a third of a second.
const DROPPED_WITHIN: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub(crate) struct KeyRetireArgs {
    /// The key's id, as `key list` shows it. Up to four may be given.
    // An id may begin with a dash.
    #[arg(allow_hyphen_values = true, required_unless_present = "node")]
    kid: Option<KeyId>,
    // Further ids are separate arguments, because a list whose values may begin with a dash would
    // swallow the flags after it. Four are enough: a node has at most three keys in the bundle, and
    // offers one more.
    #[arg(allow_hyphen_values = true, hide = true, value_name = "KID")]
    second: Option<KeyId>,
    #[arg(allow_hyphen_values = true, hide = true, value_name = "KID")]
    third: Option<KeyId>,
    #[arg(allow_hyphen_values = true, hide = true, value_name = "KID")]
    fourth: Option<KeyId>,
    /// Retire every key of this node.
    #[arg(long, conflicts_with = "kid", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
}

impl KeyRetireArgs {
    pub(super) async fn run(self, cli: &Globals) -> CliResult {
        let client = cli.client()?;
        let given = [self.kid, self.second, self.third, self.fourth];
        let kids = match self.node {
            Some(node) => keys_of(&client, node).await?,
            None => given.iter().flatten().map(KeyId::to_string).collect(),
        };
        let live = beforehand::live_keys(&client, &kids).await;
        let mut retired = Vec::new();
        let mut refusal = None;
        // Continue if the cluster refuses to retire one key, so that the other keys, which may be
        // stolen, are still retired.
        for (kid, existed) in kids.iter().zip(live) {
            let request = v1::RetireRequest { kid: kid.clone() };
            match client.retire_key(request).await {
                Ok(answer) if existed.is_removed(answer.retired) => retired.push(kid.as_str()),
                Ok(_retired_before) => {}
                Err(error) => {
                    if kids.len() > 1 {
                        remark(format!("{kid} may still be valid: {error}"));
                    }
                    refusal = refusal.or(Some(error));
                }
            }
        }
        if let Some(refusal) = refusal {
            if !retired.is_empty() {
                remark(format!("retired {}", retired.join(", ")));
            }
            return Err(refusal.into());
        }
        let answer = v1::RetireResponse {
            retired: !retired.is_empty(),
        };
        // The keys are already retired, so a failure to check for this warning is ignored.
        if answer.retired {
            drop(warn_of_nodes_without_keys(&client, &retired).await);
        }
        wait_until_dropped(&client, &kids).await?;
        cli.printer
            .result(&answer, || match (answer.retired, kids.len()) {
                (true, 1) => "retired".to_owned(),
                (true, _) => format!("retired {}", retired.join(", ")),
                (false, _) => {
                    "nothing to retire: the newest bundle has no such key (epochctl key list)"
                        .to_owned()
                }
            })
    }
}

/// Waits until a majority of the nodes has signed a bundle without these keys. Until then, resources
/// trust them.
async fn wait_until_dropped(client: &Client, kids: &[String]) -> CliResult {
    let until = Instant::now() + DROPPED_WITHIN;
    loop {
        let listed = client.keys(v1::KeysRequest { current: true }).await;
        let listed = listed.inspect_err(|_| remark("the retired keys may still be trusted"))?;
        let is_left =
            |key: &&v1::NodeSigningKey| key.state == "retiring" && kids.contains(&key.kid);
        let Some(left) = listed.keys.iter().find(is_left) else {
            return Ok(());
        };
        if Instant::now() >= until {
            let message = format!(
                "resources still trust the retired key {}: too few nodes have signed a bundle without it",
                left.kid
            );
            return Err(CliError::refused(Reason::NotReady, message).with_next_step(
                "mend the nodes that `epochctl status` names, or sign that bundle with the root key \
                 (`epochctl key sign --remove`)",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn keys_of(client: &Client, node: u64) -> CliResult<Vec<String>> {
    let keys = client
        .keys(v1::KeysRequest { current: true })
        .await?
        .keys
        .into_iter();
    let kids: Vec<_> = keys
        .filter(|key| key.node == node)
        .map(|key| key.kid)
        .collect();
    if kids.is_empty() {
        let message = format!("node {node} has no key in the trust bundle");
        let error = CliError::refused(Reason::InvalidArgument, message);
        return Err(error.with_next_step("if you have retired its keys, they are gone. Otherwise check its id with `epochctl key list`"));
    }
    Ok(kids)
}

async fn warn_of_nodes_without_keys(client: &Client, retired: &[&str]) -> CliResult {
    let keys = client.keys(v1::KeysRequest { current: true }).await?.keys;
    let nodes = retired
        .iter()
        .filter_map(|kid| left_without_key(&keys, kid));
    for node in nodes.collect::<BTreeSet<_>>() {
        // A removed node needs no key.
        if client
            .status()
            .await?
            .nodes
            .iter()
            .any(|member| member.id == node)
        {
            remark(format!(
                "node {node} has no other key: its certificates do not verify until the root key signs \
                 its next one (`epochctl key sign --add`)"
            ));
        }
    }
    Ok(())
}

/// Returns the node that owns the retired key, if that node has no other key that signs or will sign.
fn left_without_key(keys: &[v1::NodeSigningKey], retired: &str) -> Option<u64> {
    let node = keys.iter().find(|key| key.kid == retired)?.node;
    // A key that only verifies does not count: its private half is erased.
    let can_sign = |state: &str| matches!(state, "offered" | "aging" | "signing");
    let mut others = keys.iter().filter(|key| key.kid != retired);
    (!others.any(|key| key.node == node && can_sign(&key.state))).then_some(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retiring_its_last_usable_key_leaves_a_node_without_one() {
        let key = |(node, kid, state): (u64, &str, &str)| v1::NodeSigningKey {
            node,
            kid: kid.to_owned(),
            state: state.to_owned(),
            ..Default::default()
        };
        let left = |retired, state| {
            let keys = [(2, "b", "signing"), (1, "a", "retiring"), (1, "c", state)];
            left_without_key(&keys.map(key), retired)
        };
        let states = ["aging", "offered", "verifying", "unendorsed"];
        assert_eq!(
            states.map(|state| left("a", state)),
            [None, None, Some(1), Some(1)]
        );
        // The key has already left the bundle, so its node is unknown.
        assert_eq!(left("z", "verifying"), None);
    }
}
