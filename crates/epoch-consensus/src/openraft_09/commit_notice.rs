//! Announcing a commit without holding up the next entries.
//!
//! openraft follows each append with an empty one, to announce the commit, and sends that follower
//! nothing else meanwhile. Under load that would double the calls, and make the next entries wait a
//! round trip. So an empty append is held back, and answered with what the peer has already said.
//!
//! That answer confirms no leadership: [`PeerLink`] records only real acknowledgements.

use openraft::raft::AppendEntriesResponse;
use tokio_util::task::AbortOnDropHandle;

use crate::peers::link::{AppendRequest, AppendResponse, PeerCallError, PeerLink, last_log_id};
use crate::timing::NOTICE_AFTER;
use crate::types::{LogId, Vote};

/// The appends of one of openraft's clients.
#[derive(Debug, Default)]
pub(crate) struct Appends {
    /// The vote and the last log id of the last append that the peer has accepted.
    accepted: Option<(Vote, Option<LogId>)>,
    /// An empty append that is held back. The next append replaces it.
    notice: Option<AbortOnDropHandle<()>>,
}

impl Appends {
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
            tokio::time::sleep(NOTICE_AFTER).await;
            link.peers.log.flushed(request.leader_commit).await;
            // If it fails, the next heartbeat has the same commit index.
            drop(link.append(request).await);
        })));
        Ok(AppendEntriesResponse::Success)
    }
}
