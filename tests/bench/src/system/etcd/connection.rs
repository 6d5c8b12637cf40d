//! The calls of etcd that correspond to epochd's. An etcd lease corresponds to a session, and a key
//! to a scope.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};

use super::messages::{
    Compare, DeleteRangeResponse, Empty, KeyRequest, LeaseGrantRequest, LeaseRequest,
    LeaseResponse, LockRequest, LockResponse, PutRequest, RequestOp, StatusResponse, TARGET_CREATE,
    TxnRequest, TxnResponse,
};
use crate::system::grpc::Channel;
use crate::system::{Connection, Held};

const TXN: &str = "/etcdserverpb.KV/Txn";
const RANGE: &str = "/etcdserverpb.KV/Range";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";
const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
const LOCK: &str = "/v3lockpb.Lock/Lock";
const UNLOCK: &str = "/v3lockpb.Lock/Unlock";
const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The value of each key: the holder's name, which epochd stores too.
const HOLDER: &[u8] = b"bench";

#[derive(Clone)]
pub(crate) struct EtcdConnection(Channel);

impl EtcdConnection {
    /// Runs one transaction that creates all `keys` under the lease, but only if none of them
    /// exists yet.
    pub(super) async fn create(&mut self, lease: i64, keys: &[String]) -> Result<TxnResponse> {
        let is_missing = |key: &String| Compare {
            target: TARGET_CREATE,
            key: key.clone().into_bytes(),
            create_revision: Some(0),
        };
        let put = |key: &String| RequestOp {
            request_put: Some(PutRequest {
                key: key.clone().into_bytes(),
                value: HOLDER.to_vec(),
                lease,
            }),
        };
        let request = TxnRequest {
            compare: keys.iter().map(is_missing).collect(),
            success: keys.iter().map(put).collect(),
        };
        self.0.call(TXN, request).await
    }
}

impl Connection for EtcdConnection {
    type Session = i64;

    fn over(channel: Channel) -> Self {
        Self(channel)
    }

    async fn leads(&mut self) -> Result<bool> {
        // A linearizable read succeeds only on a node that has a leader and has caught up.
        let key = HOLDER.to_vec();
        let Empty {} = self.0.call(RANGE, KeyRequest { key }).await?;
        let status = self.0.call(STATUS, Empty {});
        let StatusResponse { header, leader, .. } = status.await?;
        Ok(header.context("a status has no header")?.member_id == leader)
    }

    async fn term(&mut self) -> Result<u64> {
        let status: StatusResponse = self.0.call(STATUS, Empty {}).await?;
        Ok(status.raft_term)
    }

    async fn open_for(&mut self, ttl: Duration) -> Result<i64> {
        let ttl_s = ttl.as_secs();
        let request = LeaseGrantRequest { ttl_s };
        let lease: LeaseResponse = self.0.call(LEASE_GRANT, request).await?;
        ensure!(lease.ttl_s > 0, "a lease was refused");
        Ok(lease.id)
    }

    async fn acquire(&mut self, lease: &i64, scope: String) -> Result<Held> {
        let answer = self.create(*lease, std::slice::from_ref(&scope)).await?;
        ensure!(answer.succeeded, "the new key {scope} exists");
        Ok(Held {
            key: scope.into_bytes(),
            epoch: answer.header.context("an answer has no header")?.revision,
        })
    }

    async fn acquire_many(&mut self, lease: &i64, scopes: Vec<String>) -> Result<()> {
        let answer = self.create(*lease, &scopes).await?;
        ensure!(answer.succeeded, "a new key exists");
        Ok(())
    }

    async fn release(&mut self, _lease: &i64, Held { key, .. }: Held) -> Result<()> {
        let answer = self.0.call(DELETE_RANGE, KeyRequest { key });
        let DeleteRangeResponse { deleted } = answer.await?;
        ensure!(deleted == 1, "a delete found {deleted} keys");
        Ok(())
    }

    async fn lock(&mut self, &lease: &i64, scope: String) -> Result<Held> {
        let name = scope.into_bytes();
        let answer = self.0.call(LOCK, LockRequest { name, lease });
        let LockResponse { header, key } = answer.await?;
        let epoch = header.context("an answer has no header")?.revision;
        Ok(Held { key, epoch })
    }

    async fn unlock(&mut self, _lease: &i64, Held { key, .. }: Held) -> Result<()> {
        let Empty {} = self.0.call(UNLOCK, KeyRequest { key }).await?;
        Ok(())
    }

    async fn keep_alive(
        &mut self,
        leases: impl Stream<Item = i64> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<()>>> {
        let requests = leases.map(|id| LeaseRequest { id });
        let answers = self.0.stream(LEASE_KEEP_ALIVE, requests);
        let renewals = answers.await?.into_stream().map(|answer| {
            let LeaseResponse { id, ttl_s } = answer?;
            ensure!(ttl_s > 0, "lease {id} has expired");
            Ok(())
        });
        Ok(renewals.boxed())
    }
}
