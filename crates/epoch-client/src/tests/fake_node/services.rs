//! The fake node's answers to RPCs, for the calls that its script says to serve.

use super::*;
use crate::v1::batch_service_server::BatchService;
use crate::v1::cluster_service_server::ClusterService;
use crate::v1::epoch_service_server::EpochService;
use crate::v1::quorum_service_server::QuorumService;
use crate::v1::record_service_server::RecordService;
use crate::v1::session_service_server::SessionService;
use crate::v1::step_service_server::StepService;
use crate::v1::task_service_server::TaskService;
use crate::v1::trust_service_server::TrustService;

/// The scope that the node grants: of a set, the last.
fn chosen(scope: String, any_of: Option<v1::ScopeSet>) -> String {
    any_of.map_or(scope, |set| set.prefix + set.names.last().unwrap())
}

impl NodeScript {
    fn open(&self, request: OpenRequest) -> v1::Session {
        let session_id = format!("{}.7.0", request.open_id.unwrap());
        let first = request.acquire.filter(|_| self.grants_at_open);
        v1::Session {
            grant: first.map(|first| {
                self.grant(chosen(first.scope, first.any_of), &session_id, self.epoch)
            }),
            session_id,
            ttl: request.ttl,
            task: request.task.filter(|_| !self.ignores_attempts),
            attempt: request.attempt.filter(|_| !self.ignores_attempts),
            ..v1::Session::default()
        }
    }

    /// Returns one page of the session's listing, in which the waits follow the grants.
    fn page(&self, request: GetSessionRequest) -> v1::SessionState {
        let from: usize = request.page.map_or(0, |page| page.parse().unwrap());
        let grants: Vec<_> = self
            .grants
            .iter()
            .skip(from)
            .take(PAGE_ROWS)
            .cloned()
            .collect();
        let waits = self
            .waits
            .iter()
            .skip(from.saturating_sub(self.grants.len()));
        let has_more = from + PAGE_ROWS < self.grants.len() + self.waits.len();
        v1::SessionState {
            waits: waits.take(PAGE_ROWS - grants.len()).cloned().collect(),
            grants,
            next_page: has_more.then(|| (from + PAGE_ROWS).to_string()),
            ..v1::SessionState::default()
        }
    }

    fn grant(&self, scope: String, session_id: &str, epoch: u64) -> v1::Grant {
        v1::Grant {
            scope,
            epoch,
            session_id: session_id.to_owned(),
            certificate: self.certificate.clone(),
            incarnation: INCARNATION.to_owned(),
            position: Some(v1::Position::default()),
            ..v1::Grant::default()
        }
    }

    fn grant_many(&self, request: v1::AcquireManyRequest) -> v1::AcquireManyResponse {
        let scopes = request.scopes.into_iter().zip(self.epoch..);
        let grants = scopes.map(|(scope, epoch)| self.grant(scope, &request.session_id, epoch));
        v1::AcquireManyResponse {
            grants: grants.collect(),
        }
    }

    fn prove(&self, request: v1::ProveQuorumRequest) -> v1::ProveQuorumResponse {
        let challenge = self.replayed_challenge.clone().unwrap_or(request.challenge);
        let newest = epoch_core::SignedBundle::parse(&self.bundles.last().unwrap().1).unwrap();
        let prover = self.prover.as_ref();
        let proof = prover.map(|key| key.prove_quorum(newest.bundle(), &challenge));
        v1::ProveQuorumResponse {
            proof: proof.unwrap_or_default(),
        }
    }

    fn bundle(&self, request: v1::BundleRequest) -> v1::BundleResponse {
        let later = self
            .bundles
            .iter()
            .filter(|(number, _)| *number > request.after);
        v1::BundleResponse {
            bundles: later
                .take(PAGE_ROWS)
                .map(|(_, text)| text.clone())
                .collect(),
            statements: self.statements.clone(),
            sequence: self.bundles.last().map_or(0, |(number, _)| *number),
        }
    }
}

/// Implements a gRPC service. A unary method answers with the result of the function given for it,
/// or with the default message if none is given.
macro_rules! fake_service {
    ($service:ident {
        $($method:ident($request:ident) -> $response:ident $(= $answer:expr)?;)*
    } $(stream $streaming:ident($input:ty) -> $stream:ident<$item:ident> = $serve:expr;)?) => {
        #[tonic::async_trait]
        impl $service for FakeNode {
            $(async fn $method(
                &self,
                request: Request<v1::$request>,
            ) -> Result<Response<v1::$response>, Status> {
                self.unary(request.into_inner(), fake_service!(@answer $($answer)?)).await
            })*

            $(type $stream = UnboundedReceiverStream<Result<v1::$item, Status>>;

            async fn $streaming(
                &self,
                request: Request<$input>,
            ) -> Result<Response<Self::$stream>, Status> {
                let (sender, receiver) = mpsc::unbounded_channel();
                tokio::spawn(($serve)(self.clone(), request.into_inner(), sender));
                Ok(self.respond(UnboundedReceiverStream::new(receiver)))
            })?
        }
    };
    (@answer) => { |_, _| Default::default() };
    (@answer $answer:expr) => { $answer };
}

fake_service! {
    SessionService {
        open(OpenRequest) -> Session = NodeScript::open;
        close(CloseRequest) -> CloseResponse = |_, _| v1::CloseResponse { closed: true };
        get(GetSessionRequest) -> SessionState = NodeScript::page;
        list(ListSessionsRequest) -> ListSessionsResponse;
    }
    stream keep_alive(Streaming<KeepAliveRequest>) -> KeepAliveStream<KeepAliveResponse>
        = FakeNode::serve_keepalives;
}

fake_service! {
    StepService {
        resume(ResumeRequest) -> ResumeResponse = |script, request| v1::ResumeResponse {
            grant: Some(v1::Grant {
                holder: "first-step".to_owned(),
                ..script.grant(request.scope, &request.session_id, script.epoch)
            }),
            run_id: String::new(),
        };
    }
}

fake_service! {
    TaskService {
        get(GetTaskRequest) -> TaskState
            = |script, _| v1::TaskState { attempt: script.attempt, ..v1::TaskState::default() };
        clear(ClearTaskRequest) -> ClearTaskResponse;
    }
}

fake_service! {
    EpochService {
        acquire(AcquireRequest) -> Grant
            = |script, request| {
                let scope = chosen(request.scope, request.any_of);
                script.grant(scope, &request.session_id, script.epoch)
            };
        acquire_many(AcquireManyRequest) -> AcquireManyResponse = NodeScript::grant_many;
        cancel_wait(CancelWaitRequest) -> CancelWaitResponse = |script, _| {
            let epoch = script.cancelled_epoch;
            let scope = script.cancelled_scope.clone();
            v1::CancelWaitResponse { cancelled: epoch.is_none(), epoch, scope }
        };
        release(ReleaseRequest) -> ReleaseResponse = |_, _| v1::ReleaseResponse { released: true };
        transfer(TransferRequest) -> TransferResponse
            = |_, request| v1::TransferResponse { scope: request.scope, epoch: request.epoch + 1 };
        certify(CertifyRequest) -> CertifyResponse
            = |script, _| v1::CertifyResponse { certificate: script.certificate.clone() };
        revoke(RevokeRequest) -> RevokeResponse;
        get(GetRequest) -> ScopeState;
        list(ListRequest) -> ListResponse;
    }
    stream watch(v1::WatchRequest) -> WatchStream<WatchResponse> = FakeNode::serve_watch;
}

fake_service! {
    RecordService {
        put(PutRecordRequest) -> PutRecordResponse
            = |_, _| v1::PutRecordResponse { revision: 7, ..Default::default() };
        get(GetRecordRequest) -> Record = |_, request| {
            let value = Some(b"stored".to_vec());
            v1::Record { scope: request.scope, value, revision: 7, epoch: Some(42), expires_ms: None }
        };
        delete(DeleteRecordRequest) -> DeleteRecordResponse
            = |_, _| v1::DeleteRecordResponse { revision: 8, deleted: true, ..Default::default() };
    }
}

fake_service! {
    TrustService {
        bundle(BundleRequest) -> BundleResponse = NodeScript::bundle;
        keys(KeysRequest) -> KeysResponse;
        rotate(RotateRequest) -> RotateResponse;
        retire(RetireRequest) -> RetireResponse;
        put_bundle(PutBundleRequest) -> PutBundleResponse;
        put_statement(PutStatementRequest) -> PutStatementResponse;
    }
}

fake_service! {
    QuorumService {
        prove(ProveQuorumRequest) -> ProveQuorumResponse = NodeScript::prove;
    }
}

fake_service! {
    ClusterService {
        status(StatusRequest) -> StatusResponse
            = |_, _| v1::StatusResponse { incarnation: INCARNATION.into(), ..Default::default() };
        audit(AuditRequest) -> AuditResponse;
        members(MembersRequest) -> MembersResponse;
        add_member(AddMemberRequest) -> AddMemberResponse;
        promote_member(PromoteMemberRequest) -> PromoteMemberResponse;
        remove_member(RemoveMemberRequest) -> RemoveMemberResponse;
        transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse;
        raise_format(RaiseFormatRequest) -> RaiseFormatResponse;
    }
    stream backup(v1::BackupRequest) -> BackupStream<BackupResponse> = |_, _, _| async {};
}

#[tonic::async_trait]
impl BatchService for FakeNode {
    type CallStream = tokio_stream::Pending<Result<v1::AnswerBatch, Status>>;

    async fn call(
        &self,
        _: Request<Streaming<v1::CallBatch>>,
    ) -> Result<Response<Self::CallStream>, Status> {
        match self.script().swallows_batches {
            true => Ok(Response::new(tokio_stream::pending())),
            false => Err(Status::unimplemented("")),
        }
    }
}
