//! One method of [`Client`] for each RPC, except Acquire, Watch and the paged lists. Most are a row of
//! `unary_rpcs!`.

use std::time::Duration;

use epoch_core::{OpenId, Reason, SessionId};
use epoch_proto::batch::Batchable;
use epoch_proto::unary::Unary;
use epoch_proto::v1::cluster_service_client::ClusterServiceClient;
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epoch_proto::v1::{KeepAliveRequest, KeepAliveResponse};
use epoch_proto::{CALL_ID_PREFIX, duration, v1};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use uuid::Uuid;

use super::Client;
use super::acquire::explain_dropped_set;
use crate::error::Error;
use crate::session_state::grant::WriteTurn;
use crate::session_state::lease::LocalLease;
use crate::transport::batch::TryPath;
use crate::transport::channel::Channel;
use crate::transport::status::{LEADER_KEY, to_error};
use crate::transport::tries::CallEffect::{self, Once, Read, Repeatable};
use crate::transport::unary::CallTerms;
use crate::wire::WireError;

/// How long a node may take to change the membership: a leader transfer and two log entries.
const MEMBERSHIP_WAIT: Duration = Duration::from_secs(15);
/// How long the leader may take to fetch an issuer's keys.
const ISSUER_WAIT: Duration = Duration::from_secs(12);
/// How long a node may take to snapshot the largest state, before the first byte of a backup.
const BACKUP_WAIT: Duration = Duration::from_secs(600);

impl Client {
    /// Sends a request with retries, never in a batch. A node may hold it for up to `wait`.
    async fn send_slow<R: Unary>(
        &self,
        effect: CallEffect,
        wait: Duration,
        request: &R,
    ) -> Result<R::Reply, Error> {
        let terms = CallTerms {
            effect,
            wait,
            batch_method: None,
        };
        let encode = |_left| request.encode_to_vec();
        self.transport().unary::<R>(terms, &encode).await
    }

    /// Sends a request with retries, never in a batch.
    pub(super) async fn send<R: Unary>(
        &self,
        effect: CallEffect,
        request: &R,
    ) -> Result<R::Reply, Error> {
        self.send_slow(effect, Duration::ZERO, request).await
    }

    /// Sends a request with retries, in a batch while the client is busy.
    async fn send_batched<R: Unary + Batchable>(
        &self,
        effect: CallEffect,
        request: &R,
    ) -> Result<R::Reply, Error> {
        let terms = CallTerms {
            effect,
            wait: Duration::ZERO,
            batch_method: Some(R::METHOD),
        };
        let encode = |_left| request.encode_to_vec();
        self.transport().unary::<R>(terms, &encode).await
    }
}

/// Sends a record's write with the caller's request id, or else in the order of the grant's writes.
macro_rules! write_record {
    ($client:expr, $turn:expr, $request:expr) => {{
        let send = |id| {
            let mut request = $request.clone();
            request.request_id = Some(id);
            async move { $client.send_batched(Repeatable, &request).await }
        };
        match $request.request_id {
            Some(id) => send(id).await,
            None => $client.write_in_order($turn, send).await,
        }
    }};
}

/// Defines the methods that send their request unchanged. A row is
/// `name(Request) -> Response = send(CallEffect);`, or the same with `send_batched`.
macro_rules! unary_rpcs {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident
        = $send:ident($effect:ident);)*) => {
        impl Client {$(
            $(#[$doc])*
            pub async fn $name(&self, request: v1::$request) -> Result<v1::$response, Error> {
                self.$send($effect, &request).await
            }
        )*}
    };
}

unary_rpcs! {
    /// Closes a session and releases its grants.
    close(CloseRequest) -> CloseResponse = send_batched(Repeatable);

    /// Reads a task's highest attempt.
    get_task(GetTaskRequest) -> TaskState = send(Read);
    /// Forgets a task's highest attempt. Not retried once it may have taken effect, because a repeat
    /// could forget a later attempt.
    ///
    /// # Errors
    /// The call is refused while the task has sessions.
    clear_task(ClearTaskRequest) -> ClearTaskResponse = send(Once);

    /// Begins a step under a run's grant. A repeat with the same request id is the same attempt.
    resume(ResumeRequest) -> ResumeResponse = send(Repeatable);

    /// Acquires several scopes, all or none, without waiting. A repeat with the same request id is
    /// the same acquire.
    ///
    /// # Errors
    /// `SCOPE_HELD` if another session holds one of them.
    acquire_many(AcquireManyRequest) -> AcquireManyResponse = send(Repeatable);
    /// Cancels a wait. If the waiting acquire reaches the cluster only after this call, it starts
    /// no wait.
    cancel_wait(CancelWaitRequest) -> CancelWaitResponse = send_batched(Repeatable);
    /// Transfers a grant to another session, at the next epoch. A repeat returns the same epoch
    /// while the other session has that grant.
    ///
    /// # Errors
    /// `EPOCH_SUPERSEDED` if the grant is no longer current.
    transfer(TransferRequest) -> TransferResponse = send_batched(Repeatable);
    /// Releases a grant.
    ///
    /// # Errors
    /// `EPOCH_SUPERSEDED` once a higher epoch exists.
    release(ReleaseRequest) -> ReleaseResponse = send_batched(Repeatable);
    /// Gets a fresh certificate for a current grant.
    ///
    /// # Errors
    /// `EPOCH_SUPERSEDED` if the grant is no longer current.
    certify(CertifyRequest) -> CertifyResponse = send_batched(Read);
    /// Reads the current state of one scope.
    get(GetRequest) -> ScopeState = send_batched(Read);

    /// Reads a current checkpoint of the history, signed by a majority of the nodes.
    history_checkpoint(HistoryCheckpointRequest) -> HistoryCheckpointResponse = send(Read);
    /// Reads consecutive leaves of the history, which the API calls entries.
    history_entries(HistoryEntriesRequest) -> HistoryEntriesResponse = send(Read);

    /// Reads the identity that the cluster has authenticated this client as, and its permissions.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, with the reason why its credential is invalid.
    who_am_i(WhoAmIRequest) -> WhoAmIResponse = send(Read);
    /// Removes an identity rule.
    remove_identity_rule(RemoveIdentityRuleRequest) -> RemoveIdentityRuleResponse
        = send(Repeatable);
    /// Lists the identity rules, and the state of each issuer's keys.
    list_identity_rules(ListIdentityRulesRequest) -> ListIdentityRulesResponse = send(Read);

    /// Reads a scope's record.
    record_get(GetRecordRequest) -> Record = send_batched(Read);

    /// Reads one page of the trust bundles from the root key to the current node keys, oldest
    /// first, and the operator's statements. More pages follow while the last bundle's sequence
    /// number is below the response's.
    bundle(BundleRequest) -> BundleResponse = send(Read);
    /// Lists every node's signing keys and their states.
    keys(KeysRequest) -> KeysResponse = send(Read);
    /// Makes nodes generate new signing keys. Not retried once it may have taken effect, because a
    /// repeat would rotate again.
    rotate_keys(RotateRequest) -> RotateResponse = send(Once);
    /// Removes a signing key from the bundle. Certificates signed by it stop verifying.
    retire_key(RetireRequest) -> RetireResponse = send(Repeatable);
    /// Publishes a bundle that the root key has signed.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if it is not a valid successor of the newest bundle.
    put_bundle(PutBundleRequest) -> PutBundleResponse = send(Repeatable);
    /// Publishes an operator's statement that the root key has signed.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if it does not verify.
    put_statement(PutStatementRequest) -> PutStatementResponse = send(Repeatable);

    /// Sets a principal's verbs for the scopes under a prefix, replacing those it had there.
    grant_permission(GrantPermissionRequest) -> GrantPermissionResponse = send(Repeatable);
    /// Removes a principal's verbs for a prefix.
    revoke_permission(RevokePermissionRequest) -> RevokePermissionResponse = send(Repeatable);
    /// Registers a bearer token by its hash.
    add_token(AddTokenRequest) -> AddTokenResponse = send(Repeatable);
    /// Removes a bearer token.
    remove_token(RemoveTokenRequest) -> RemoveTokenResponse = send(Repeatable);

    /// Adds a learner and assigns its node id. A repeat with the same addresses returns the same
    /// id.
    add_member(AddMemberRequest) -> AddMemberResponse = send(Repeatable);
    /// Transfers the leadership to another voter. Not retried once it may have taken effect,
    /// because a repeat could transfer it again.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if that node cannot lead now, or no other node can.
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse = send(Once);
    /// Raises the format of the cluster's replicated and stored data to the next one. This cannot
    /// be undone.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if it is not the next format, `NOT_READY` if some node cannot read it.
    raise_format(RaiseFormatRequest) -> RaiseFormatResponse = send(Repeatable);
}

impl Client {
    /// Opens a session that the caller must keep alive. A missing `open_id` is generated, so every
    /// try opens the same session.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if `open_id` is not a UUID, or is a
    /// placeholder such as all zeros: two programs would share one session.
    pub async fn open(&self, mut request: v1::OpenRequest) -> Result<v1::Session, Error> {
        match &request.open_id {
            Some(given) => {
                let checked = given.parse::<OpenId>();
                checked.map_err(|error| Error::usage(error.to_string()))?;
            }
            None => request.open_id = Some(random_id()),
        }
        let task = request.task.clone();
        let attempt = request.attempt;
        let opened = self.send_batched(Repeatable, &request).await;
        let opened = opened.map_err(|error| match &request.acquire {
            Some(first) => {
                explain_dropped_set(error, first.any_of.is_some() && first.scope.is_empty())
            }
            None => error,
        })?;
        if opened.task != task || opened.attempt != attempt {
            return Err(Error::ignored("its task and attempt"));
        }
        Ok(opened)
    }

    /// Sends one keepalive.
    ///
    /// # Errors
    /// `SESSION_EXPIRED` if the session is gone.
    pub async fn keepalive(&self, request: KeepAliveRequest) -> Result<KeepAliveResponse, Error> {
        let send = |path: TryPath, this_try: Request<Duration>| {
            keepalive_once(path.channel, this_try.map(|_left| request.clone()))
        };
        self.transport().call(Read, Duration::ZERO, send).await
    }

    /// Sends one keepalive, and returns the lease that it gives. The lease counts from the start of
    /// the try that was answered, so failed tries do not shorten it.
    pub(crate) async fn renew(&self, session: SessionId) -> Result<LocalLease, Error> {
        let send = |path: TryPath, this_try: Request<Duration>| async move {
            let request = this_try.map(|_left| KeepAliveRequest {
                session_id: session.to_string(),
                ..KeepAliveRequest::default()
            });
            let sent_ms = self.transport().options.clock.now_ms();
            let response = keepalive_once(path.channel, request).await?;
            Ok(response.map(|answer| (sent_ms, answer)))
        };
        let (sent_ms, answer) = self.transport().call(Read, Duration::ZERO, send).await?;
        let ttl_ms = answer.ttl.as_ref().and_then(duration::to_ms);
        let ttl_ms = ttl_ms.ok_or_else(|| Error::malformed("KeepAlive", WireError::NoTtl))?;
        Ok(LocalLease::new(sent_ms, ttl_ms))
    }

    /// Cancels a wait, and releases the grant if the wait had already got one.
    ///
    /// # Errors
    /// After an error, it is possible that the wait was cancelled but its grant was not released.
    pub async fn give_up_wait(&self, request: v1::CancelWaitRequest) -> Result<(), Error> {
        let scope = request.scope.clone();
        let session_id = request.session_id.clone();
        let cancelled = self.cancel_wait(request).await?;
        if let Some(epoch) = cancelled.epoch {
            let request = v1::ReleaseRequest {
                // After a wait for a set, only the answer names the scope.
                scope: cancelled.scope.unwrap_or(scope),
                epoch,
                session_id,
            };
            self.release(request).await?;
        }
        Ok(())
    }

    /// Ends the current grant of a scope. If the request names no epoch, the call is not retried
    /// once it may have taken effect, because a repeat would end the next grant.
    ///
    /// # Errors
    /// `EPOCH_SUPERSEDED` if the epoch is no longer current.
    pub async fn revoke(&self, request: v1::RevokeRequest) -> Result<v1::RevokeResponse, Error> {
        let effect = request.epoch.map_or(Once, |_| Repeatable);
        self.send(effect, &request).await
    }

    /// Writes a scope's record. If `intent_id` or `request_id` is missing, the client generates it.
    /// With these ids, a late or duplicate try never undoes a later write. Concurrent calls take
    /// effect in any order.
    ///
    /// # Errors
    /// `EPOCH_SUPERSEDED` if the grant is no longer current, `REVISION_MISMATCH` if the record is
    /// not at the expected revision.
    /// `REQUEST_ID_TOO_OLD` if the given `request_id` is too low, or if a try got no answer and so
    /// many writes have overtaken it that its outcome is unknown.
    pub async fn record_put(
        &self,
        request: v1::PutRecordRequest,
    ) -> Result<v1::PutRecordResponse, Error> {
        self.record_put_in_turn(&WriteTurn::default(), request)
            .await
    }

    /// Like `record_put`, but runs after the other writes that share `turn`.
    pub(crate) async fn record_put_in_turn(
        &self,
        turn: &WriteTurn,
        mut request: v1::PutRecordRequest,
    ) -> Result<v1::PutRecordResponse, Error> {
        request.intent_id.get_or_insert_with(call_id);
        let has_ttl = request.ttl.is_some();
        let answer: v1::PutRecordResponse = write_record!(self, turn, request)?;
        if has_ttl && answer.ttl.is_none() {
            return Err(Error::ignored("the record's ttl"));
        }
        Ok(answer)
    }

    /// Deletes a scope's record. If `intent_id` or `request_id` is missing, the client generates
    /// it.
    ///
    /// # Errors
    /// The same errors as [`Client::record_put`].
    pub async fn record_delete(
        &self,
        request: v1::DeleteRecordRequest,
    ) -> Result<v1::DeleteRecordResponse, Error> {
        self.record_delete_in_turn(&WriteTurn::default(), request)
            .await
    }

    /// Like `record_delete`, but runs after the other writes that share `turn`.
    pub(crate) async fn record_delete_in_turn(
        &self,
        turn: &WriteTurn,
        mut request: v1::DeleteRecordRequest,
    ) -> Result<v1::DeleteRecordResponse, Error> {
        request.intent_id.get_or_insert_with(call_id);
        write_record!(self, turn, request)
    }

    /// Replaces all limits of a principal.
    pub async fn set_limits(
        &self,
        request: v1::SetLimitsRequest,
    ) -> Result<v1::SetLimitsResponse, Error> {
        let limits = request.limits.unwrap_or_default();
        let answer = self.send(Repeatable, &request).await?;
        if answer.record_bytes != limits.record_bytes || answer.tasks != limits.tasks {
            return Err(Error::ignored("its limits on records and tasks"));
        }
        Ok(answer)
    }

    /// Adds an identity rule, or replaces the one of that name.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the rule is unsafe, or its issuer's keys cannot be fetched.
    pub async fn put_identity_rule(
        &self,
        request: v1::PutIdentityRuleRequest,
    ) -> Result<v1::PutIdentityRuleResponse, Error> {
        self.send_slow(Repeatable, ISSUER_WAIT, &request).await
    }

    /// Reads who is in the cluster, and who leads.
    pub async fn status(&self) -> Result<v1::StatusResponse, Error> {
        self.send(Read, &v1::StatusRequest {}).await
    }

    /// Lists the committed membership, with the leader's view of each node.
    pub async fn members(&self) -> Result<v1::MembersResponse, Error> {
        self.send(Read, &v1::MembersRequest {}).await
    }

    /// Makes a learner a voter, in place of another voter if one is named.
    ///
    /// # Errors
    /// `NOT_READY` until the learner has caught up.
    pub async fn promote_member(
        &self,
        request: v1::PromoteMemberRequest,
    ) -> Result<v1::PromoteMemberResponse, Error> {
        self.send_slow(Repeatable, MEMBERSHIP_WAIT, &request).await
    }

    /// Removes a node permanently.
    ///
    /// # Errors
    /// `NOT_READY` if too few of the other nodes are reachable.
    pub async fn remove_member(
        &self,
        request: v1::RemoveMemberRequest,
    ) -> Result<v1::RemoveMemberResponse, Error> {
        self.send_slow(Repeatable, MEMBERSHIP_WAIT, &request).await
    }

    /// Records new addresses for a member, which uses them from its next start.
    ///
    /// # Errors
    /// `NOT_READY` if too few of the other nodes are reachable.
    pub async fn update_member(
        &self,
        request: v1::UpdateMemberRequest,
    ) -> Result<v1::UpdateMemberResponse, Error> {
        self.send_slow(Repeatable, MEMBERSHIP_WAIT, &request).await
    }

    /// Streams a backup with everything that was acknowledged before the call. Without a quorum it
    /// tries for ten minutes. The backup is complete only after [`Backup::next`] has returned
    /// `None`; `epochctl backup status` checks that.
    pub async fn backup(&self) -> Result<Backup, Error> {
        self.backup_with(v1::BackupRequest { stale: false }).await
    }

    /// Like [`backup`](Self::backup), but streams whatever state the first node that answers has
    /// applied. It needs no quorum, and may lack acknowledged writes.
    pub async fn stale_backup(&self) -> Result<Backup, Error> {
        self.backup_with(v1::BackupRequest { stale: true }).await
    }

    async fn backup_with(&self, request: v1::BackupRequest) -> Result<Backup, Error> {
        let send = |path: TryPath, this_try: Request<Duration>| async move {
            let mut service = ClusterServiceClient::new(path.channel);
            service.backup(this_try.map(|_left| request)).await
        };
        Ok(Backup(
            self.transport().call(Read, BACKUP_WAIT, send).await?,
        ))
    }
}

/// The parts of a backup, in order.
#[derive(Debug)]
pub struct Backup(Streaming<v1::BackupResponse>);

impl Backup {
    /// The next part, or `None` at the end.
    ///
    /// # Errors
    /// The stream broke: start a new backup.
    pub async fn next(&mut self) -> Result<Option<v1::BackupResponse>, Error> {
        let next = self.0.message().await;
        next.map_err(|status| to_error(&status))
    }
}

fn random_id() -> String {
    Uuid::new_v4().to_string()
}

/// Sends one keepalive on a stream of its own.
async fn keepalive_once(
    channel: Channel,
    request: Request<KeepAliveRequest>,
) -> Result<Response<KeepAliveResponse>, Status> {
    // Keep the request stream open until this function returns, but no longer. Even after the
    // response is dropped, hyper keeps the HTTP/2 stream for as long as the request stream is open.
    let (_open, no_more) = mpsc::channel(1);
    let request =
        request.map(|message| tokio_stream::once(message).chain(ReceiverStream::new(no_more)));
    let response = SessionServiceClient::new(channel)
        .keep_alive(request)
        .await?;
    let (metadata, mut answers, extensions) = response.into_parts();
    let answer = answers.message().await?;
    let answer = answer.ok_or_else(keepalive_stream_ended)?;
    let Some(mut status) = keepalive_refusal(&answer) else {
        return Ok(Response::from_parts(metadata, answer, extensions));
    };
    if let Some(leader) = metadata.get(LEADER_KEY) {
        status.metadata_mut().insert(LEADER_KEY, leader.clone());
    }
    Err(status)
}

pub(crate) fn keepalive_stream_ended() -> Status {
    Status::unavailable("the node ended the stream of keepalives")
}

/// Returns the refusal in a keepalive's answer, converted to a gRPC status.
pub(crate) fn keepalive_refusal(answer: &KeepAliveResponse) -> Option<Status> {
    let text = answer.reason.as_deref()?;
    let message = answer.message.as_deref();
    let message = message.unwrap_or("the keepalive was refused");
    Some(match Reason::parse(text) {
        Some(reason) => epoch_proto::refusal(reason, message, &[]),
        None => Status::unknown(format!("{message} [{text}]")),
    })
}

/// Generates the intent id that all tries of one record write share.
fn call_id() -> String {
    format!("{CALL_ID_PREFIX}{}", Uuid::new_v4())
}
