//! Creates bulk load through `epoch-client`'s plain calls. It either holds many scopes, or keeps
//! acquiring and releasing names from a pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_client::{Client, Endpoint, Options};
use epoch_proto::v1::{AcquireRequest, OpenRequest, PutRecordRequest, ReleaseRequest};
use rand::RngExt as _;
use rand::distr::{Alphanumeric, SampleString as _};

use crate::{clock, seed, wait};

/// A TTL that outlasts every run, because these sessions get no keepalives.
const TTL: Duration = Duration::from_secs(24 * 3_600);
/// A deadline that covers a node's restart, an election and a slow disk.
const DEADLINE: Duration = Duration::from_secs(60);

/// A client of `endpoints`, which are separated by commas.
pub fn client(endpoints: &str) -> Result<Client> {
    let endpoints = endpoints.split(',').map(str::parse);
    let endpoints: Vec<Endpoint> = endpoints.collect::<Result<_, _>>()?;
    let options = Options {
        deadline: DEADLINE,
        ..Options::default()
    };
    Ok(Client::connect(endpoints, options)?)
}

/// Opens a session that outlives the run. Returns its id.
pub async fn open(client: &Client, holder: &str) -> Result<String> {
    let request = OpenRequest {
        holder: holder.to_owned(),
        ttl: Some(TTL.try_into()?),
        ..OpenRequest::default()
    };
    Ok(client.open(request).await?.session_id)
}

/// Acquires a free scope. Returns the epoch.
pub async fn acquire(client: &Client, scope: &str, session: &str, request_id: u64) -> Result<u64> {
    let request = AcquireRequest {
        scope: scope.to_owned(),
        session_id: session.to_owned(),
        request_id,
        ..AcquireRequest::default()
    };
    Ok(client.acquire(request).await?.epoch)
}

/// Releases a grant.
pub async fn release(client: &Client, scope: &str, session: &str, epoch: u64) -> Result<()> {
    let request = ReleaseRequest {
        scope: scope.to_owned(),
        session_id: session.to_owned(),
        epoch,
    };
    client.release(request).await?;
    Ok(())
}

/// Scopes to acquire and leave held.
#[derive(Debug, Clone, clap::Args)]
pub struct HoldPlan {
    /// Sessions that share the scopes.
    #[arg(long, default_value_t = 1_000)]
    pub sessions: u64,
    /// Scopes to acquire.
    #[arg(long, default_value_t = 1_000_000)]
    pub scopes: u64,
    /// Length of each name.
    #[arg(long, default_value_t = 64)]
    pub bytes: usize,
    /// Length of each scope's record of random bytes; 0 writes no record.
    #[arg(long, default_value_t = 0)]
    pub record_bytes: usize,
    /// Concurrent calls.
    #[arg(long, default_value_t = 256)]
    pub clients: u64,
    /// Prefix of the names.
    #[arg(long, default_value = "held")]
    pub prefix: String,
}

/// Acquires the scopes of `plan`. Their names are padded at random, so that they compress as badly
/// as names made of ids and hashes.
pub async fn hold(client: &Client, plan: HoldPlan) -> Result<()> {
    let mut sessions = Vec::new();
    for number in 0..plan.sessions {
        sessions.push(open(client, &format!("holder-{number}")).await?);
    }
    let shared = Arc::new((plan, sessions, AtomicU64::new(0)));
    let tasks = (0..shared.0.clients).map(|_| {
        let client = client.clone();
        let shared = Arc::clone(&shared);
        async move {
            let (plan, sessions, next) = &*shared;
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= plan.scopes {
                    return Ok(());
                }
                let session = &sessions[usize::try_from(number % plan.sessions)?];
                let mut scope = format!("{}/{number}/", plan.prefix);
                let padding = plan.bytes.saturating_sub(scope.len());
                Alphanumeric.append_string(&mut rand::rng(), &mut scope, padding);
                let epoch = acquire(&client, &scope, session, number / plan.sessions + 1).await?;
                if plan.record_bytes > 0 {
                    let request = PutRecordRequest {
                        scope,
                        epoch,
                        session_id: session.clone(),
                        value: rand::random_iter().take(plan.record_bytes).collect(),
                        ..PutRecordRequest::default()
                    };
                    client.record_put(request).await?;
                }
            }
        }
    });
    wait::all(tasks.collect()).await.map(drop)
}

/// Acquires and releases names drawn from a pool of `names`, and checks that each name's epochs
/// rise although the cluster forgets a free scope. Returns the number of grants, and how many of
/// them were of a name that had been granted before.
pub async fn churn(client: &Client, names: u64, clients: u64, time: Duration) -> Result<[u64; 2]> {
    let end = clock::boot() + time;
    // Each client has its own names, so that no acquire is refused.
    let share = usize::try_from(names / clients)?;
    let tasks = (0..clients).map(|number| {
        let client = client.clone();
        async move {
            let mut random = seed::rng(number)?;
            let mut epochs = vec![0; share];
            let [mut grants, mut repeats] = [0, 0];
            let session = open(&client, &format!("churn-{number}")).await?;
            while clock::boot() < end {
                grants += 1;
                let name = random.random_range(0..share);
                // The name has 64 bytes.
                let scope = format!("churn/{number:08}{name:050}");
                let epoch = acquire(&client, &scope, &session, grants).await?;
                let last = std::mem::replace(&mut epochs[name], epoch);
                ensure!(epoch > last, "{scope} had epoch {last}, then {epoch}");
                repeats += u64::from(last > 0);
                release(&client, &scope, &session, epoch).await?;
            }
            Ok([grants, repeats])
        }
    });
    let counts = wait::all(tasks.collect()).await?;
    Ok([0, 1].map(|which| counts.iter().map(|count| count[which]).sum()))
}
