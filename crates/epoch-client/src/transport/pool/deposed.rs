//! Noticing that the leader was replaced while a call waits for it.
//!
//! A leader whose machine has vanished resets no connection. Without asking the other nodes, a call
//! would wait for its try to time out, long after they have elected a new one.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{NodePool, RemoteNode};
use crate::sync::lock;
use crate::transport::greeting::check_health;

/// How long the leader may be silent before the client asks the other nodes who leads. A new leader
/// cannot be elected sooner than this after the old leader's last answer.
const SUSPECT_AFTER: Duration = Duration::from_millis(400);
/// The pause between rounds of asking the other nodes.
const ASK_INTERVAL: Duration = Duration::from_millis(50);
/// The time-out for asking one node, which may have vanished too.
const ASK_WITHIN: Duration = Duration::from_millis(500);

impl NodePool {
    /// Resolves once `node`, which is currently considered the leader, has been replaced by another
    /// node. If `asks` is true, this polls the other nodes for the leader, even if no leader is
    /// known now. Otherwise it relies on other calls to find the new leader.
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
            never = self.ask_all_but(node), if asks => never,
        }
    }

    /// Polls all nodes but `silent`, and follows their leader hints. Only one waiting call polls at
    /// a time, on behalf of all.
    async fn ask_all_but(&self, silent: &RemoteNode) -> ! {
        let _asking = self.asking.lock().await;
        loop {
            let others = self.configured.iter();
            for node in others.filter(|node| node.endpoint != silent.endpoint) {
                // Ignore a time-out: without an answer there is no hint to follow.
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
