//! Records each node's history of the drill's scopes. The clients must have stopped.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, DEADLINE_DEFAULT, Endpoint, Options, Pages, v1};
use epoch_core::{Epoch, NodeId};
use epoch_lab::{Event, ListedGrant};

use crate::caller::position;
use crate::launcher::wait;
use crate::load::held;
use crate::run::Run;

/// Records what each node's history lists. If the drill started the cluster (`is_own`), every node
/// must be reachable and must have pruned nothing.
pub(crate) async fn record(run: &Run, is_own: bool) -> Result<()> {
    let status = run.client().status().await?;
    let unread = |node, why: String| run.log.record(Event::HistoryUnread { node, why });
    // Use only the given endpoints. From this machine, an advertised address may lead to another
    // cluster.
    let mut endpoints = BTreeMap::new();
    for endpoint in &run.access.endpoints {
        let status = directly(run, endpoint)?.status().await;
        endpoints.extend(status.map(|status| (status.node, endpoint)));
    }
    for id in status.nodes.iter().map(|node| node.id) {
        if !endpoints.contains_key(&id) {
            ensure!(!is_own, "node {id} does not answer");
            let why = "no endpoint led to it; give each node's own address in --endpoints";
            unread(Some(id), why.to_owned());
        }
    }
    let first = run.log.first_epoch().filter(|_| !is_own);
    let since_ms = first.map(|epoch| epochd_history::start_ms(epoch.get(), u64::MAX));
    // A session may expire between two pages, so list again until the held scopes are stable. The
    // loop ends because nothing new is granted.
    let lists = loop {
        let before = held(&run.caller, &run.prefix).await?;
        let mut lists = Vec::new();
        for (&node, endpoint) in &endpoints {
            lists.push((node, list(run, node, endpoint, since_ms).await?));
        }
        if held(&run.caller, &run.prefix).await? == before {
            break lists;
        }
    };
    let mut nodes = Vec::new();
    let mut merged = BTreeMap::<_, Vec<_>>::new();
    for (node, list) in lists {
        match list {
            Some(_) => nodes.push(node),
            None => unread(
                Some(node),
                "it does not reach back to the drill's start".to_owned(),
            ),
        }
        for grant in list.into_iter().flatten() {
            merged.entry(listed(grant)?).or_default().push(node);
        }
    }
    for (grant, nodes) in merged {
        run.log.record(Event::Listed { nodes, grant });
    }
    if !nodes.is_empty() {
        run.log.record(Event::HistoryRead {
            incarnation: status.incarnation.parse()?,
            nodes,
            holder: run.access.holder.clone(),
        });
    }
    Ok(())
}

/// Returns a client that sends one call to `endpoint`. Use it only once, because after its first
/// answer it follows the leader.
fn directly(run: &Run, endpoint: &Endpoint) -> Result<Client> {
    let options = Options {
        deadline: DEADLINE_DEFAULT,
        attempt_timeout: DEADLINE_DEFAULT,
        ..run.access.options.clone()
    };
    Ok(Client::connect([endpoint.clone()], options)?)
}

/// Lists the drill's grants from one node's history. Returns `None` if that history begins after
/// `since_ms`.
async fn list(
    run: &Run,
    node: NodeId,
    endpoint: &Endpoint,
    since_ms: Option<u64>,
) -> Result<Option<Vec<v1::HistoryGrant>>> {
    let mut pages = Pages::new(v1::ListHistoryRequest {
        prefix: run.prefix.clone(),
        since_ms,
        limit: 1_000,
        ..v1::ListHistoryRequest::default()
    });
    let what = format!("node {node} lists its history");
    let mut grants = Vec::new();
    loop {
        // Repeat the call until the wanted node answers. Another node may answer if this node is
        // still fetching entries, or if a load balancer picks another node.
        let ask = async || {
            let mut rest = pages.clone();
            let page = rest.next(&directly(run, endpoint)?).await?;
            let answered = page.as_ref().map_or(node, |page| page.node);
            ensure!(answered == node, "node {answered} answers instead");
            Ok(page.map(|page| (page, rest)))
        };
        let Some((page, rest)) = wait::until(&what, ask).await? else {
            return Ok(Some(grants));
        };
        if since_ms.is_some_and(|since_ms| since_ms < page.since_ms) {
            return Ok(None);
        }
        grants.extend(page.grants);
        pages = rest;
    }
}

fn listed(grant: v1::HistoryGrant) -> Result<ListedGrant> {
    Ok(ListedGrant {
        scope: grant.scope.parse().context("a listed scope")?,
        epoch: Epoch::new(grant.epoch)?,
        holder: grant.holder.unwrap_or_default(),
        principal: grant.principal,
        metadata: grant.metadata.unwrap_or_default(),
        position: position(grant.position)?,
        end_ms: grant.end_ms,
        cause: grant.cause,
    })
}
