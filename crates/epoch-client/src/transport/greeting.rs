//! Asks a node which cluster it belongs to, and remembers the one cluster that a client stays with.
//!
//! An address does not identify a cluster. A tunnel, a reused port or a loopback address in a
//! leader hint can lead to another cluster, which would grant scopes that are held in this client's
//! cluster.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Mutex;
use std::task::{Context, Poll};

use epoch_core::Reason;
use epoch_proto::{CLUSTER_HEADER, ClusterName};
use hyper::body::Incoming;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use super::dialer::{Connection, not_connected};
use super::retry::{TryOutcome, classify};
use super::status::describe;
use crate::error::UPGRADE_THE_CLUSTER;
use crate::sync::lock;

/// The path of the health check. Every answer to it names the cluster and its leader. The call
/// needs no permission, and no work from the cluster.
const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";

/// Where the client got a node's address from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AddressSource {
    Configured,
    LeaderHint,
    /// A configured address, on a connection of a trust follower. Any incarnation may answer there,
    /// because the pin decides which one counts.
    Follower,
}

/// What a node says about its cluster.
#[derive(Debug)]
pub(super) enum Greeting {
    Named(ClusterName),
    /// The node may name its cluster later: it waits for enrolment, or a proxy has no node behind it.
    NotYet(Status),
    /// A proxy refuses calls without a token.
    Withheld,
    /// The peer is no client listener of a node of version 0.2.0 or later.
    Nameless,
}

/// The cluster that a client has reached first. All its connections share this.
#[derive(Debug, Default)]
pub(super) struct HomeCluster(Mutex<Option<ClusterName>>);

impl HomeCluster {
    pub(super) fn name(&self) -> Option<ClusterName> {
        *lock(&self.0)
    }

    /// Goes back to an earlier incarnation, which has proved that it still has a quorum.
    pub(super) fn return_to(&self, name: ClusterName) {
        *lock(&self.0) = Some(name);
    }

    /// Decides whether calls may go to a node. Returns the cluster that the client belongs to from
    /// then on.
    ///
    /// Only a node at a configured address can determine the client's cluster, or switch the client
    /// to a restored incarnation of that cluster. An address from a leader hint cannot, because a
    /// restored cluster there may be someone's test copy that runs beside the live cluster.
    pub(super) fn admit(
        &self,
        greeting: &Greeting,
        source: AddressSource,
    ) -> Result<Option<ClusterName>, Status> {
        let mut home = lock(&self.0);
        let is_configured = source == AddressSource::Configured;
        let is_follower = source == AddressSource::Follower;
        match (greeting, *home) {
            (Greeting::Named(name), Some(home)) if is_follower && name.cluster == home.cluster => {}
            (Greeting::Named(name), Some(home)) if *name == home => {}
            (Greeting::Named(name), Some(home)) if !(is_configured && name.continues(home)) => {
                let why = format!("it belongs to {}", name.contrast(home));
                return Err(epoch_proto::refusal(Reason::WrongCluster, &why, &[]));
            }
            _ if is_follower => {}
            _ if !is_configured => return Err(not_connected("its cluster is unknown")),
            (Greeting::Named(name), _) => *home = Some(*name),
            (Greeting::NotYet(why), Some(_)) => return Err(ungreeted(why.clone())),
            (Greeting::NotYet(_) | Greeting::Withheld, _) => {}
            (Greeting::Nameless, _) => return Err(nameless()),
        }
        Ok(*home)
    }
}

/// Asks the node which cluster it belongs to, without sending a token. Fails if the connection
/// fails.
pub(super) async fn greet(connection: &Connection) -> Result<Greeting, Status> {
    let refusal = match call_health(connection.clone()).await {
        Ok(answer) => return Ok(cluster_in(&answer).map_or(Greeting::Nameless, Greeting::Named)),
        Err(status) if !is_answer(&status) => return Err(status),
        Err(refusal) => refusal,
    };
    if let Some(name) = cluster_in(refusal.metadata()) {
        return Ok(Greeting::Named(name));
    }
    Ok(match (classify(&refusal), refusal.code()) {
        (TryOutcome::Refused, Code::Unauthenticated | Code::PermissionDenied) => Greeting::Withheld,
        (TryOutcome::Refused, _) => Greeting::Nameless,
        _ => Greeting::NotYet(refusal),
    })
}

fn cluster_in(metadata: &MetadataMap) -> Option<ClusterName> {
    metadata.get(CLUSTER_HEADER)?.to_str().ok()?.parse().ok()
}

/// Sends a health check, and returns the metadata of its answer. A refusal is an answer too.
pub(super) async fn check_health<T>(to: T) -> Result<MetadataMap, Status>
where
    T: GrpcService<Body, ResponseBody = Incoming, Error = Status>,
{
    match call_health(to).await {
        Err(refusal) if is_answer(&refusal) => Ok(refusal.metadata().clone()),
        result => result,
    }
}

async fn call_health<T>(to: T) -> Result<MetadataMap, Status>
where
    T: GrpcService<Body, ResponseBody = Incoming, Error = Status>,
{
    let mut client = Grpc::new(to);
    client.ready().await?;
    let path = PathAndQuery::from_static(HEALTH_CHECK);
    let codec = ProstCodec::<(), ()>::default();
    let answer = client.unary(Request::new(()), path, codec).await?;
    Ok(answer.into_parts().0)
}

/// Whether a failed health check was answered, and not by another cluster.
fn is_answer(status: &Status) -> bool {
    status.source().is_none() && !is_wrong_cluster(status)
}

/// Builds the final refusal of a call to a peer whose cluster cannot be checked.
fn nameless() -> Status {
    Status::unimplemented(format!(
        "it does not name its cluster in {HEALTH_CHECK}. A proxy must pass that call on, and \
         {UPGRADE_THE_CLUSTER}"
    ))
}

pub(super) fn is_wrong_cluster(status: &Status) -> bool {
    epoch_proto::reason_of(status) == Some(Reason::WrongCluster)
}

/// Builds the status for a call that was not sent, because asking the node for its cluster failed.
pub(super) fn ungreeted(why: Status) -> Status {
    not_connected(FailedGreeting(why))
}

#[derive(Debug)]
struct FailedGreeting(Status);

impl fmt::Display for FailedGreeting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&describe(&self.0))
    }
}

impl StdError for FailedGreeting {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source()
    }
}

/// Lets the greeting make its own calls on a bare connection.
impl Service<http::Request<Body>> for Connection {
    type Response = http::Response<Incoming>;
    type Error = Status;
    type Future = BoxFuture<Self::Response, Status>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let sending = self.send(request);
        Box::pin(async move {
            let answer = sending.await;
            answer.map_err(|error| Status::from_error(error.into_error().into()))
        })
    }
}
