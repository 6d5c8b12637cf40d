//! Appends to one follower that outlast openraft's time-out, and fewer empty ones.

use openraft::raft::AppendEntriesResponse;
use tokio_util::task::AbortOnDropHandle;

use crate::peers::link::{AppendRequest, AppendResponse, PeerCallError, PeerLink, last_log_id};
use crate::timing::NOTICE_AFTER;
use crate::types::{LogId, Vote};

/// The appends of one of openraft's clients.
#[derive(Debug, Default)]
pub(crate) struct Appends {
    pending: Option<PendingAppend>,
    /// The vote and the last log id of the previous append, if it had entries and was accepted.
    accepted: Option<(Vote, Option<LogId>)>,
    /// A heartbeat that is held back. The next append replaces it.
    notice: Option<AbortOnDropHandle<()>>,
}

/// An append with entries that is in flight.
///
/// openraft abandons an append after one heartbeat interval, and sends the same entries again. On a
/// slow network none would ever arrive. So the append continues in a task, and the repeated call
/// waits for that.
#[derive(Debug)]
struct PendingAppend {
    vote: Vote,
    prev: Option<LogId>,
    last: Option<LogId>,
    answer: AbortOnDropHandle<Result<AppendResponse, PeerCallError>>,
}

impl PendingAppend {
    fn begin(link: PeerLink, request: AppendRequest) -> Self {
        Self {
            vote: request.vote,
            prev: request.prev_log_id,
            last: last_log_id(&request),
            answer: AbortOnDropHandle::new(tokio::spawn(async move { link.append(request).await })),
        }
    }
}

impl Appends {
    /// openraft follows each append with an empty one, to announce the commit. Under load that
    /// would double the calls, and make the next entries wait. So the first empty append after
    /// accepted entries is held back, and answered with what the peer has just said.
    ///
    /// That answer confirms no leadership: [`PeerLink`] records only real acknowledgements, and
    /// openraft makes a new client for each leadership check.
    pub(crate) async fn send(
        &mut self,
        link: &PeerLink,
        request: AppendRequest,
    ) -> Result<AppendResponse, PeerCallError> {
        self.notice = None;
        let (accepted, sent) = (self.accepted.take(), (request.vote, last_log_id(&request)));
        if !request.entries.is_empty() {
            let answer = self.append_or_resume(link, request).await?;
            self.accepted = answer.is_success().then_some(sent);
            return Ok(answer);
        }
        if accepted != Some(sent) {
            return link.append(request).await;
        }
        let link = link.clone();
        self.notice = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(NOTICE_AFTER).await;
            // If it fails, the next heartbeat has the same commit index.
            drop(link.append(request).await);
        })));
        Ok(AppendEntriesResponse::Success)
    }

    /// Sends an append with entries, or waits for the pending one that it repeats. If this future
    /// is dropped, the append continues.
    async fn append_or_resume(
        &mut self,
        link: &PeerLink,
        request: AppendRequest,
    ) -> Result<AppendResponse, PeerCallError> {
        let wanted = last_log_id(&request);
        let same =
            |one: &PendingAppend| one.vote == request.vote && one.prev == request.prev_log_id;
        self.pending = self.pending.take().filter(same);
        let begin = || PendingAppend::begin(link.clone(), request);
        let pending = self.pending.get_or_insert_with(begin);
        let sent = pending.last;
        let answer = (&mut pending.answer).await;
        self.pending = None;
        match answer.unwrap_or(Err(PeerCallError::Cancelled))? {
            AppendEntriesResponse::Success if sent < wanted => {
                Ok(AppendEntriesResponse::PartialSuccess(sent))
            }
            answer => Ok(answer),
        }
    }
}
