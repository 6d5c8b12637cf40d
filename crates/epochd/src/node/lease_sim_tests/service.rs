//! One node's gRPC session service: passes requests into the simulation, and its answers back.

use std::sync::Arc;

use epoch_core::{Reason, SessionId};
use epoch_machine::Ttl;
use epoch_proto::v1::session_service_server::SessionService;
use epoch_proto::v1::{self, KeepAliveRequest, KeepAliveResponse};
use epoch_proto::{duration, refusal};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::world::{NotServed, SimAnswer, SimHandle, SimRequest, SimResponse};

#[derive(Clone)]
pub(super) struct SimService {
    pub(super) shared: Arc<SimHandle>,
    pub(super) node: usize,
}

/// The address under which the client knows a node.
pub(super) fn address(node: usize) -> String {
    format!("node-{node}:7600")
}

type SimResult<T> = Result<Response<T>, Status>;

impl SimService {
    /// Waits for the answer, forever if it is lost: the client times out by itself.
    async fn request(&self, request: SimRequest) -> SimAnswer {
        let (sender, answer) = oneshot::channel();
        // The caller may have given up.
        let reply = |answer| drop(sender.send(answer));
        self.shared.send(self.node, request, reply);
        match answer.await {
            Ok(answer) => answer,
            Err(_lost) => std::future::pending().await,
        }
    }

    async fn call<T>(
        &self,
        request: SimRequest,
        answer: impl FnOnce(SimResponse) -> T,
    ) -> SimResult<T> {
        let SimAnswer { result, leader } = self.request(request).await;
        let leader = leader.map(|leader| address(leader).parse().unwrap());
        match result {
            Ok(served) => {
                let mut response = Response::new(answer(served));
                leader.map(|leader| response.metadata_mut().insert("epochd-leader", leader));
                Ok(response)
            }
            Err(NotServed::Refused(reason)) => {
                let mut status = refusal(reason, "refused in a run", &[]);
                leader.map(|leader| status.metadata_mut().insert("epochd-leader", leader));
                Err(status)
            }
            Err(NotServed::Broken) => Err(broken()),
        }
    }
}

fn broken() -> Status {
    Status::unavailable("the connection broke")
}

fn kept(
    id: SessionId,
    result: Result<SimResponse, NotServed>,
) -> Result<KeepAliveResponse, Status> {
    let (ttl, reason) = match result {
        Ok(SimResponse::Renewed(ttl)) => (Some(duration::from_ms(ttl.ms())), None),
        Ok(_) => (None, Some(Reason::Internal)),
        Err(NotServed::Refused(reason)) => (None, Some(reason)),
        Err(NotServed::Broken) => return Err(broken()),
    };
    Ok(KeepAliveResponse {
        session_id: id.to_string(),
        ttl,
        reason: reason.map(|reason| reason.to_string()),
        ..KeepAliveResponse::default()
    })
}

#[tonic::async_trait]
impl SessionService for SimService {
    async fn open(&self, request: Request<v1::OpenRequest>) -> SimResult<v1::Session> {
        let request = request.into_inner();
        let ttl = |time: &_| Ttl::from_ms(duration::to_ms(time).unwrap()).unwrap();
        let request = SimRequest::Open {
            open_id: request.open_id.unwrap(),
            ttl: ttl(&request.ttl.unwrap()),
            stall_limit: request.stall_limit.as_ref().map(ttl),
        };
        self.call(request, |served| match served {
            SimResponse::Opened(id, ttl) => v1::Session {
                session_id: id.to_string(),
                ttl: Some(duration::from_ms(ttl.ms())),
                ..v1::Session::default()
            },
            SimResponse::Stream | SimResponse::Renewed(_) => v1::Session::default(),
        })
        .await
    }

    type KeepAliveStream = UnboundedReceiverStream<Result<KeepAliveResponse, Status>>;

    async fn keep_alive(
        &self,
        request: Request<Streaming<KeepAliveRequest>>,
    ) -> SimResult<Self::KeepAliveStream> {
        let (sender, answers) = mpsc::unbounded_channel();
        let service = self.clone();
        tokio::spawn(async move {
            let mut requests = request.into_inner();
            while let Some(Ok(request)) = requests.next().await {
                let id: SessionId = request.session_id.parse().unwrap();
                let progress = request.progress;
                let (request, sender) = (SimRequest::KeepAlive { id, progress }, sender.clone());
                // The client may have left the stream.
                let reply = move |answer: SimAnswer| drop(sender.send(kept(id, answer.result)));
                service.shared.send(service.node, request, reply);
            }
        });
        self.call(SimRequest::Stream, |_| {
            UnboundedReceiverStream::new(answers)
        })
        .await
    }

    async fn close(&self, _: Request<v1::CloseRequest>) -> SimResult<v1::CloseResponse> {
        Err(Status::unimplemented("no session is closed in a run"))
    }

    async fn get(&self, _: Request<v1::GetSessionRequest>) -> SimResult<v1::SessionState> {
        Err(Status::unimplemented("grants agree in a run"))
    }

    async fn list(
        &self,
        _: Request<v1::ListSessionsRequest>,
    ) -> SimResult<v1::ListSessionsResponse> {
        Err(Status::unimplemented("nobody lists sessions in a run"))
    }
}
