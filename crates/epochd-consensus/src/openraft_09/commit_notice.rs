//! Announces a commit without delaying the next entries.
//!
//! After each append, openraft sends an empty append to announce the commit. Until the follower has
//! answered it, openraft sends that follower nothing else. Under load that would double the calls, and
//! make the next entries wait a round trip. So an empty append is delayed, and openraft gets a made-up
//! success at once.
//!
//! Invariant: the made-up answer repeats what the follower has already acknowledged under the same
//! vote, so it commits nothing. It confirms no leadership either, because [`PeerLink`] records only
//! real acknowledgements. Otherwise a partitioned leader could keep its quorum.

use openraft::raft::AppendEntriesResponse;
use tokio_util::task::AbortOnDropHandle;

use crate::peers::link::{PeerCallError, PeerLink};
use crate::timing::COMMIT_NOTICE_AFTER;
use crate::type_config::{AppendRequest, AppendResponse, last_log_id};
use crate::types::{LogId, Vote};

/// Sends the appends to one follower, and delays those that only announce a commit.
#[derive(Debug, Default)]
pub(crate) struct AppendSender {
    /// The vote and the last log id from the most recent append that the peer accepted.
    accepted: Option<(Vote, Option<LogId>)>,
    /// An empty append that only announces a commit, and is being held back. The next append
    /// replaces it.
    notice: Option<AbortOnDropHandle<()>>,
}

impl AppendSender {
    pub(crate) async fn send(
        &mut self,
        link: &PeerLink,
        request: AppendRequest,
    ) -> Result<AppendResponse, PeerCallError> {
        self.notice = None;
        let sent = (request.vote, last_log_id(&request));
        if !request.entries.is_empty() || self.accepted != Some(sent) {
            let answer = link.append(request).await?;
            self.accepted = answer.is_success().then_some(sent);
            return Ok(answer);
        }
        let link = link.clone();
        self.notice = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(COMMIT_NOTICE_AFTER).await;
            link.peers
                .log
                .wait_until_flushed(request.leader_commit)
                .await;
            // Ignore a failure: the next heartbeat carries the same commit index.
            drop(link.append(request).await);
        })));
        Ok(AppendEntriesResponse::Success)
    }
}
