//! This file tests streams that are open when the owner's grant is revoked. Some of the streams
//! belong to callers who must not learn about the revoke.

use anyhow::{Result, ensure};
use epoch_tests::caller::channel;
use epoch_tests::cluster::text;
use epoch_tests::eventually;
use epoch_tests::json_client::JsonClient;
use epoch_tests::keepalive_stream::RawKeepalives;
use serde_json::json;

use super::{Tenants, token};

/// The streams that are open on one node for the owner's session.
struct Listeners {
    owner: RawKeepalives,
    /// Each stranger has guessed the session's position in the log, or has the whole session id.
    strangers: Vec<(RawKeepalives, String)>,
    /// This stream and the next two use the token that the test removes.
    keepalives: RawKeepalives,
    watch: reqwest::Response,
    losses: reqwest::Response,
}

impl Listeners {
    async fn open(node: &JsonClient, session: &str, spare: &str) -> Result<Self> {
        let stream =
            async |token: Option<&str>| RawKeepalives::open(channel(node.url())?, token).await;
        let subscribed = async |token: &str| {
            let mut stream = stream(Some(token)).await?;
            stream.renew(session, true).await?;
            anyhow::Ok(stream)
        };
        let guess = format!("00000000-0000-4000-8000-000000000000{}", &session[36..]);
        let mut strangers = Vec::new();
        for token in [None, Some(token("neighbour")), Some(token("colleague"))] {
            for id in [&guess, session] {
                let mut stream = stream(token.as_deref()).await?;
                ensure!(stream.send(id, true).await?.reason.is_some());
                strangers.push((stream, id.to_owned()));
            }
        }
        let get = async |path: &str| {
            let request = node.with_token(Some(spare)).request("GET", path)?;
            anyhow::Ok(request.send().await?.error_for_status()?)
        };
        Ok(Self {
            owner: subscribed(&token("owner")).await?,
            strangers,
            keepalives: subscribed(spare).await?,
            watch: get("/v1/watch?prefix=a/held").await?,
            losses: get(&format!("/v1/sessions/{session}/losses")).await?,
        })
    }

    async fn check(mut self) -> Result<()> {
        // Once the owner has its notice, the node has sent all notices.
        assert_eq!(self.owner.next().await?.lost[0].scope, "a/held");
        for (mut stream, id) in self.strangers {
            for _ in 0..2 {
                let next = stream.send(&id, false).await?;
                ensure!(next.reason.is_some() && next.lost.is_empty(), "{next:?}");
            }
        }
        let next = self.keepalives.next().await;
        ensure!(next.is_err(), "{next:?}");
        // The watch must end with `NO_LEADER`. That reason makes a client resume the watch, and it
        // can then use the token that has replaced the removed one.
        for (stream, reason) in [(self.watch, "NO_LEADER"), (self.losses, "UNAUTHENTICATED")] {
            let all = stream.text().await?;
            ensure!(!all.contains("revoked") && all.contains(reason), "{all}");
        }
        Ok(())
    }
}

pub(super) async fn tell_only_those_who_still_have_access(tenants: &Tenants) -> Result<()> {
    let (operator, owner) = (tenants.client(1, "ops")?, tenants.client(1, "owner")?);
    let spare = tenants.add_spare_token("owner").await?;
    let mut listeners = Vec::new();
    for node in tenants.cluster.clients() {
        listeners
            .push(Listeners::open(&node, text(&tenants.session, "session_id")?, &spare).await?);
    }
    let session = owner.open("owner/2", "1h").await?;
    let acquire = json!({"scope": "a/held", "session_id": session, "request_id": 1, "wait": "1m"});
    let waiter = owner.with_token(Some(&spare));
    let revoke = async {
        eventually!(owner.scope("a/held").await?["waiting"] == 1);
        tenants.remove_spare_token("owner").await?;
        operator
            .post("/v1/revoke", &json!({"scope": "a/held"}))
            .await?
            .ok()
    };
    let (waited, _) = tokio::try_join!(waiter.post("/v1/acquire", &acquire), revoke)?;
    waited.is_problem(401, "UNAUTHENTICATED")?;
    for listeners in listeners {
        listeners.check().await?;
    }
    Ok(())
}
