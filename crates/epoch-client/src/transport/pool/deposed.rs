//! Noticing that the leader was replaced while a call waits for it.
//!
//! A leader whose machine has vanished resets no connection. Without asking the other nodes, a call
//! would wait out its attempt long after they have elected a new one.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{NodePool, RemoteNode};
use crate::sync::lock;
use crate::transport::greeting::check_health;

/// No election ends this soon after the leader's last answer.
const SUSPECT_AFTER: Duration = Duration::from_millis(400);
/// The pause between rounds of asking the other nodes.
const ASK_INTERVAL: Duration = Duration::from_millis(50);
/// Another node may have vanished too.
const ASK_WITHIN: Duration = Duration::from_millis(500);

impl NodePool {
    /// Returns if `node` is taken for the leader now, and another node is later. With `asks`, the
    /// other nodes are asked for the leader, also if none is known now. Otherwise only other calls can
    /// find it.
    pub(crate) async fn deposed(&self, node: &RemoteNode, asks: bool) {
        let may_lead = {
            let choice = lock(&self.route.choice);
            choice.has_leader(&node.endpoint) || asks && choice.leader.is_none()
        };
        if !may_lead {
            return std::future::pending().await;
        }
        sleep(SUSPECT_AFTER).await;
        let replaced = async {
            loop {
                let moved = self.route.leader_moved.notified();
                if lock(&self.route.choice).has_other_leader(&node.endpoint) {
                    return;
                }
                moved.await;
            }
        };
        tokio::select! {
            biased;
            () = replaced => {}
            never = self.ask_all_but(node), if asks => match never {},
        }
    }

    /// Follows the other nodes' hints. One waiting call asks for all.
    async fn ask_all_but(&self, silent: &RemoteNode) -> Infallible {
        let _asking = self.asking.lock().await;
        loop {
            let others = self.configured.iter();
            for node in others.filter(|node| node.endpoint != silent.endpoint) {
                // Without an answer there is no hint to follow.
                drop(timeout(ASK_WITHIN, Box::pin(self.ask(node))).await);
            }
            sleep(ASK_INTERVAL).await;
        }
    }

    async fn ask(&self, node: &RemoteNode) {
        if let Ok(answer) = check_health(node.channel.clone()).await {
            self.answered(node, &answer);
        }
    }
}
