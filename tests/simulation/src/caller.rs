//! Makes single gRPC calls to chosen nodes. Unlike the client library, a `Caller` never retries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::{NodeId, Reason, Scope, SessionId};
use epoch_proto::v1::cluster_service_client::ClusterServiceClient;
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_proto::v1::permission_service_client::PermissionServiceClient;
use epoch_proto::v1::record_service_client::RecordServiceClient;
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epoch_proto::{duration, reason_of, v1};
use epochd_node::login::token_hash::{encode_hash, hash_of_token};
use epochd_store::snapshot::Backup;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::cluster::{OPERATOR, addresses};
use crate::ledger::{Call, Outcome};
use crate::network::Network;
use crate::operations::{Answer, Operation, PREFIX, Read, Value, Write, tenant_of_token};
use crate::scenario::Scenario;
use crate::{MachineId, Millis, recording, sets};

/// How long a read may take.
pub(crate) const ANSWER_WITHIN: Millis = 1_500;
/// How long an acquire may queue.
const WAIT: Millis = 900;
/// Refusals after which the call's outcome is unknown.
const UNKNOWN: [Reason; 4] = [
    Reason::NoLeader,
    Reason::NoQuorum,
    Reason::Overloaded,
    Reason::ClockUntrusted,
];

pub(crate) type Connection = InterceptedService<Channel, Bearer>;

#[derive(Clone)]
pub(crate) struct Bearer(Option<AsciiMetadataValue>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(bearer) = &self.0 {
            request
                .metadata_mut()
                .insert("authorization", bearer.clone());
        }
        Ok(request)
    }
}

#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) network: Network,
    pub(crate) machine: MachineId,
    pub(crate) nodes: NodeId,
    /// The TTL of the sessions that this caller opens. It is also the time-out of a write.
    pub(crate) ttl: Millis,
    /// Whether the cluster has permissions. If it has none, calls carry no token.
    pub(crate) is_guarded: bool,
    channels: Arc<Mutex<BTreeMap<NodeId, Channel>>>,
}

impl Caller {
    pub(crate) fn new(network: Network, machine: MachineId, scenario: &Scenario) -> Self {
        Self {
            network,
            machine,
            nodes: scenario.nodes,
            ttl: scenario.work.ttl,
            is_guarded: scenario.tenants > 0,
            channels: Arc::default(),
        }
    }

    pub(crate) fn any_node(&self) -> NodeId {
        fastrand::u64(1..=self.nodes)
    }

    pub(crate) fn connection(&self, node: NodeId, token: &str) -> Connection {
        let network = self.network.clone();
        let machine = self.machine;
        let connector = tower::service_fn(move |uri| {
            let connecting = network.clone().connect(machine, uri);
            async { connecting.await.map(TokioIo::new) }
        });
        let mut channels = self.channels.lock();
        let channel = channels.entry(node).or_insert_with(|| {
            let endpoint = Endpoint::from_shared(format!("http://{}", addresses(node).client));
            endpoint.unwrap().connect_with_connector_lazy(connector)
        });
        let bearer = Bearer(
            self.is_guarded
                .then(|| format!("Bearer {token}").parse().unwrap()),
        );
        InterceptedService::new(channel.clone(), bearer)
    }

    /// Awaits a call for at most `within`. After a time-out, the next call to that node uses a new
    /// connection.
    pub(crate) async fn bounded<T>(
        &self,
        node: NodeId,
        within: Millis,
        call: impl Future<Output = tonic::Result<T>>,
    ) -> tonic::Result<T> {
        let answer = timeout(Duration::from_millis(within), call).await;
        answer.unwrap_or_else(|_elapsed| {
            self.channels.lock().remove(&node);
            Err(Status::cancelled("no answer"))
        })
    }

    /// Makes a call, and records it in the ledger. Returns `None` if its outcome is unknown.
    pub(crate) async fn call(
        &self,
        node: NodeId,
        token: Option<&str>,
        operation: Operation,
    ) -> Option<Outcome> {
        let number = recording::with(|recording| {
            recording.ledger.calls.push(Call {
                operation: operation.clone(),
                token: token.map(str::to_owned),
                sent: self.network.now(),
                from: recording.ledger.last_step(),
                answered: None,
            });
            recording.ledger.calls.len() - 1
        });
        let to = self.connection(node, token.unwrap_or(OPERATOR));
        let is_open = matches!(operation, Operation::Write(Write::Open { .. }));
        let answer = match operation {
            Operation::Read(query) => {
                self.bounded(node, ANSWER_WITHIN, Box::pin(read(to, query)))
                    .await
            }
            Operation::Write(write) => {
                self.bounded(node, self.ttl, Box::pin(self.write(to, write)))
                    .await
            }
        };
        let outcome = match answer.map_err(|status| reason_of(&status)) {
            Ok(answer) => Ok(answer),
            // The session was opened, but ended before the reply, so the outcome counts as unknown.
            Err(Some(Reason::SessionExpired | Reason::SessionStalled)) if is_open => return None,
            Err(reason) => Err(reason.filter(|reason| !UNKNOWN.contains(reason))?),
        };
        recording::with(|recording| {
            recording.ledger.calls[number].answered =
                Some((recording.ledger.last_step(), outcome.clone()));
        });
        Some(outcome)
    }

    async fn write(&self, to: Connection, write: Write) -> tonic::Result<Answer> {
        let mut sessions = SessionServiceClient::new(to.clone());
        match write {
            Write::Open {
                open_id,
                tenant,
                has_key,
            } => {
                let request = v1::OpenRequest {
                    holder: tenant,
                    ttl: Some(duration::from_ms(self.ttl)),
                    open_id: Some(open_id.to_string()),
                    // Every fourth session gets a stall limit. It will stall, because tenants
                    // report no progress.
                    stall_limit: (open_id.0.as_u128() % 4 == 3).then(|| duration::from_ms(1_000)),
                    holder_key: has_key.then(|| URL_SAFE_NO_PAD.encode([1; 32])),
                    ..v1::OpenRequest::default()
                };
                let opened = sessions.open(request).await?.into_inner();
                Ok(Answer::Opened(opened.session_id.parse().unwrap()))
            }
            Write::Close(id) => {
                let session_id = id.to_string();
                let closed = sessions.close(v1::CloseRequest { session_id }).await?;
                Ok(Answer::Done(closed.get_ref().closed))
            }
            Write::Acquire { .. } | Write::AcquireMany { .. } | Write::CancelWait(..) => {
                acquire(to, write).await
            }
            Write::Release(..) | Write::Transfer(..) | Write::Revoke(..) => {
                end_grant(to, write).await
            }
            Write::Record { .. } => write_record(to, write).await,
            _ => change_access(to, write).await,
        }
    }
}

fn scope(name: &str) -> Scope {
    Scope::parse(name).unwrap()
}

/// Whether a certificate names its holder's key.
fn has_key(certificate: &str) -> bool {
    let claims = URL_SAFE_NO_PAD.decode(certificate.split('.').nth(1).unwrap());
    String::from_utf8(claims.unwrap())
        .unwrap()
        .contains("\"cnf\"")
}

fn granted(grants: &[v1::Grant]) -> Answer {
    Answer::Granted {
        grants: grants
            .iter()
            .map(|grant| (scope(&grant.scope), grant.epoch))
            .collect(),
        has_key: grants.iter().all(|grant| has_key(&grant.certificate)),
    }
}

async fn acquire(to: Connection, write: Write) -> tonic::Result<Answer> {
    let mut client = EpochServiceClient::new(to);
    match write {
        Write::Acquire {
            session,
            request,
            wanted,
            lock_delay,
            waits,
            reissues,
        } => {
            let request = v1::AcquireRequest {
                scope: wanted.one().map(Scope::to_string).unwrap_or_default(),
                any_of: wanted.set().map(Into::into),
                metadata: wanted.set().map(sets::metadata).unwrap_or_default(),
                session_id: session.to_string(),
                request_id: request,
                wait: waits.then(|| duration::from_ms(WAIT)),
                reissue: reissues,
                lock_delay: Some(duration::from_ms(lock_delay)),
                ..v1::AcquireRequest::default()
            };
            Ok(granted(&[client.acquire(request).await?.into_inner()]))
        }
        Write::AcquireMany {
            session,
            request,
            scopes,
        } => {
            let request = v1::AcquireManyRequest {
                scopes: scopes.iter().map(Scope::to_string).collect(),
                session_id: session.to_string(),
                request_id: request,
                ..v1::AcquireManyRequest::default()
            };
            Ok(granted(
                &client.acquire_many(request).await?.get_ref().grants,
            ))
        }
        Write::CancelWait(session, request_id, named) => {
            let request = v1::CancelWaitRequest {
                scope: named.map(String::from).unwrap_or_default(),
                session_id: session.to_string(),
                request_id,
            };
            let reply = client.cancel_wait(request).await?.into_inner();
            Ok(match (reply.scope, reply.epoch) {
                (Some(name), Some(epoch)) => Answer::ScopeAndEpoch(scope(&name), epoch),
                (_, epoch) => epoch.map_or(Answer::Done(reply.cancelled), Answer::Epoch),
            })
        }
        _ => unreachable!(),
    }
}

async fn end_grant(to: Connection, write: Write) -> tonic::Result<Answer> {
    let mut client = EpochServiceClient::new(to);
    match write {
        Write::Release(session, scope, epoch) => {
            let scope = scope.to_string();
            let session_id = session.to_string();
            let reply = client
                .release(v1::ReleaseRequest {
                    scope,
                    epoch,
                    session_id,
                })
                .await?;
            // For a grant that has already ended, `released: false` and `EPOCH_SUPERSEDED` are both
            // correct, so treat them alike.
            let ended = || epoch_proto::refusal(Reason::EpochSuperseded, "", &[]);
            reply
                .get_ref()
                .released
                .then_some(Answer::Done(true))
                .ok_or_else(ended)
        }
        Write::Transfer(session, scope, epoch, to) => {
            let scope = scope.to_string();
            let session_id = session.to_string();
            let to = to.to_string();
            let reply = client
                .transfer(v1::TransferRequest {
                    scope,
                    epoch,
                    session_id,
                    to,
                })
                .await?;
            Ok(Answer::Epoch(reply.get_ref().epoch))
        }
        Write::Revoke(_, scope, epoch) => {
            let scope = scope.to_string();
            let signatures = 0;
            let reply = client
                .revoke(v1::RevokeRequest {
                    scope,
                    epoch,
                    signatures,
                })
                .await?;
            Ok(Answer::Epoch(reply.get_ref().epoch))
        }
        _ => unreachable!(),
    }
}

async fn write_record(to: Connection, write: Write) -> tonic::Result<Answer> {
    let mut client = RecordServiceClient::new(to);
    let Write::Record {
        session,
        scope,
        epoch,
        value,
        expected,
        has_intent,
        request: request_id,
    } = write
    else {
        unreachable!()
    };
    let scope = scope.to_string();
    let session_id = session.to_string();
    let expected_revision = expected;
    let Some(value) = value else {
        let request = v1::DeleteRecordRequest {
            scope,
            epoch,
            session_id,
            expected_revision,
            intent_id: None,
            request_id,
        };
        let reply = client.delete(request).await?.into_inner();
        return Ok(written(reply.revision, reply.replayed));
    };
    let intent_id = has_intent.then(|| value.number.to_string());
    let value = value.bytes();
    let request = v1::PutRecordRequest {
        scope,
        epoch,
        session_id,
        value,
        expected_revision,
        intent_id,
        ttl: None,
        request_id,
    };
    let reply = client.put(request).await?.into_inner();
    Ok(written(reply.revision, reply.replayed))
}

fn written(revision: u64, is_replay: bool) -> Answer {
    match is_replay {
        true => Answer::Replayed(revision),
        false => Answer::Written(revision),
    }
}

async fn change_access(to: Connection, write: Write) -> tonic::Result<Answer> {
    let mut client = PermissionServiceClient::new(to);
    let prefix = Some(PREFIX.to_owned());
    let changed = match write {
        Write::AddToken(label) => {
            let principal = tenant_of_token(&label).to_owned();
            let hash = encode_hash(&hash_of_token(&label));
            let ttl = None;
            client
                .add_token(v1::AddTokenRequest {
                    principal,
                    label,
                    hash,
                    ttl,
                })
                .await?;
            true
        }
        Write::RemoveToken(label) => {
            let principal = tenant_of_token(&label).to_owned();
            let reply = client
                .remove_token(v1::RemoveTokenRequest { principal, label })
                .await?;
            reply.get_ref().removed
        }
        Write::Permit(principal) => {
            let verbs = ["acquire", "read", "revoke"].map(str::to_owned).into();
            client
                .grant(v1::GrantPermissionRequest {
                    principal,
                    prefix,
                    verbs,
                })
                .await?;
            true
        }
        Write::Forbid(principal) => {
            let reply = client
                .revoke(v1::RevokePermissionRequest { principal, prefix })
                .await?;
            reply.get_ref().revoked
        }
        _ => unreachable!("only a timer makes {write:?}"),
    };
    Ok(Answer::Done(changed))
}

async fn read(to: Connection, read: Read) -> tonic::Result<Answer> {
    let mut client = EpochServiceClient::new(to.clone());
    Ok(match read {
        Read::Scope(scope) => {
            let scope = scope.to_string();
            let queue_limit = 100;
            let state = client
                .get(v1::GetRequest { scope, queue_limit })
                .await?
                .into_inner();
            Answer::Scope {
                held: state
                    .epoch
                    .zip(state.session.map(|session| session.parse().unwrap())),
                is_delayed: state.delayed,
                queue: state
                    .queue
                    .iter()
                    .map(|waiter| waiter.session.parse().unwrap())
                    .collect(),
            }
        }
        Read::Held => {
            let prefix = PREFIX.to_owned();
            let listed = client
                .list(v1::ListRequest {
                    prefix,
                    ..v1::ListRequest::default()
                })
                .await?;
            let held = listed.get_ref().scopes.iter();
            Answer::Grants(
                held.map(|state| (scope(&state.scope), state.epoch()))
                    .collect(),
                Vec::new(),
            )
        }
        Read::Session(id) => read_session(to, id).await?,
        Read::KeepAlive(id) => keep_alive(to, id.to_string())
            .await
            .map(|()| Answer::Done(true))?,
        Read::Certify(id, scope, epoch) => {
            let session_id = id.to_string();
            let request = v1::CertifyRequest {
                scope: scope.to_string(),
                epoch,
                session_id,
                ..v1::CertifyRequest::default()
            };
            let has_key = has_key(&client.certify(request).await?.get_ref().certificate);
            Answer::Granted {
                grants: vec![(scope, epoch)],
                has_key,
            }
        }
        Read::Record(scope) => {
            let request = v1::GetRecordRequest {
                scope: scope.to_string(),
            };
            let record = RecordServiceClient::new(to)
                .get(request)
                .await?
                .into_inner();
            Answer::Record(
                record
                    .value
                    .map(|bytes| (Value::of(&bytes), record.revision)),
            )
        }
        Read::Backup => back_up(to).await?,
    })
}

async fn read_session(to: Connection, id: SessionId) -> tonic::Result<Answer> {
    let request = v1::GetSessionRequest {
        session_id: id.to_string(),
        ..v1::GetSessionRequest::default()
    };
    let state = SessionServiceClient::new(to)
        .get(request)
        .await?
        .into_inner();
    let mut held: Vec<_> = state
        .grants
        .iter()
        .map(|grant| (scope(&grant.scope), grant.epoch))
        .collect();
    let mut waited: Vec<_> = state.waits.iter().map(|wait| scope(&wait.scope)).collect();
    held.sort();
    waited.sort();
    Ok(Answer::Grants(held, waited))
}

pub(crate) async fn keep_alive(to: Connection, session_id: String) -> tonic::Result<()> {
    let request = v1::KeepAliveRequest {
        session_id,
        ..v1::KeepAliveRequest::default()
    };
    let mut client = SessionServiceClient::new(to);
    let mut replies = client
        .keep_alive(tokio_stream::once(request))
        .await?
        .into_inner();
    let reply = replies.message().await?;
    match reply.ok_or_else(|| Status::cancelled("no reply"))?.reason {
        None => Ok(()),
        Some(reason) => Err(epoch_proto::refusal(
            Reason::parse(&reason).unwrap(),
            "",
            &[],
        )),
    }
}

/// Takes a backup, and keeps it for a later restore.
async fn back_up(to: Connection) -> tonic::Result<Answer> {
    let mut client = ClusterServiceClient::new(to);
    let mut bytes = Vec::new();
    let mut chunks = client
        .backup(v1::BackupRequest::default())
        .await?
        .into_inner();
    while let Some(chunk) = chunks.message().await? {
        bytes.extend(chunk.data);
    }
    let Backup { state, .. } = Backup::read(std::io::Cursor::new(bytes.clone())).unwrap();
    recording::with(|recording| recording.backup = Some(bytes));
    let held = state.list(PREFIX, None, None, 1_000).items.into_iter();
    let held = held.map(|state| (state.scope, state.held.unwrap().epoch.get()));
    let records = state
        .records()
        .filter(|(scope, _)| scope.as_str().starts_with(PREFIX));
    let records = records.filter_map(|(scope, record)| {
        Some((scope.clone(), Value::of(record.value.as_ref()?.as_bytes())))
    });
    Ok(Answer::Backup(held.collect(), records.collect()))
}
