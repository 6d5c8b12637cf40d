//! Fills a cluster's history, and measures its memory and its disk. Starts its own cluster,
//! from `EPOCHD_BIN` if that is set. `scripts/bench --of history` runs it.

use std::cell::Cell;

use anyhow::Result;
use clap::Parser;
use epoch_client::Client;
use epoch_proto::v1::{AcquireManyRequest, CloseRequest};
use epoch_tests::cluster::Cluster;
use epoch_tests::{folder, scale};
use epochd_history::Hash;
use futures::future::try_join_all;

#[derive(Debug, Parser)]
struct ScaleArguments {
    /// Entries of the history: two for each grant.
    #[arg(long, default_value_t = 10_000_000)]
    events: u64,
    /// The limit on the size of each node's history.
    #[arg(long, default_value = "1GiB")]
    max_bytes: String,
}

const NAMES: u64 = 1_000_000;
const SCOPES_PER_SESSION: u64 = 64;
/// How often the sizes are shown.
const PARTS: u64 = 20;

/// The scope of a grant. Its name is as long and as random as a UUID.
fn scope(grant: u64) -> String {
    let name = grant % NAMES;
    let hash = Hash::of_leaf(&name.to_be_bytes()).0;
    format!(
        "team-{}/{}",
        name % 20,
        uuid::Uuid::from_bytes(hash.as_chunks().0[0])
    )
}

/// Opens session `number`, acquires its scopes, and closes it.
async fn hold_briefly(client: &Client, number: u64) -> Result<()> {
    let session_id = scale::open(client, &format!("worker-{}", number % 50)).await?;
    let first = number * SCOPES_PER_SESSION;
    let request = AcquireManyRequest {
        scopes: (first..first + SCOPES_PER_SESSION).map(scope).collect(),
        session_id: session_id.clone(),
        request_id: 1,
        ..AcquireManyRequest::default()
    };
    client.acquire_many(request).await?;
    client.close(CloseRequest { session_id }).await?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = ScaleArguments::parse();
    let mut cluster = Cluster::init()?;
    cluster.arguments = vec!["--history-max-bytes".into(), arguments.max_bytes];
    cluster.start_all().await?;
    let client = cluster.library_client()?;
    let next = Cell::new(0);
    let sessions = arguments.events.div_ceil(2 * SCOPES_PER_SESSION);
    for part in 1..=PARTS {
        let work = async |_| {
            while next.get() < sessions * part / PARTS {
                hold_briefly(&client, next.replace(next.get() + 1)).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..8).map(work)).await?;
        show_sizes(
            &cluster,
            &format!("{} events", next.get() * 2 * SCOPES_PER_SESSION),
        )?;
    }
    cluster.unharmed()
}

fn show_sizes(cluster: &Cluster, when: &str) -> Result<()> {
    let mut memory = Vec::new();
    let mut disk = Vec::new();
    for id in cluster.ids() {
        memory.push(cluster.resident_bytes(id)? >> 20);
        disk.push(folder::bytes(&cluster.folder(id).join("history")).unwrap_or(0) >> 20);
    }
    println!("{when}: memory {memory:?} MiB, history {disk:?} MiB");
    Ok(())
}
