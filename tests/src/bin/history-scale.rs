//! Fills a cluster's history, and measures its memory, its disk and searches. Starts its own cluster,
//! from `EPOCHD_BIN` if that is set. `scripts/bench --of history` runs it.

use std::cell::Cell;

use anyhow::{Result, ensure};
use clap::Parser;
use epoch_client::Client;
use epoch_proto::v1::{AcquireManyRequest, CloseRequest};
use epoch_tests::clock::{boot, since};
use epoch_tests::cluster::{Cluster, array};
use epoch_tests::{folder, scale};
use epochd_history::{Hash, start_ms};
use futures::future::try_join_all;

#[derive(Debug, Parser)]
struct ScaleArguments {
    /// Entries of the history: two for each grant.
    #[arg(long, default_value_t = 10_000_000)]
    events: u64,
    /// The cluster's format. With 2, the same load runs without a history.
    #[arg(long, default_value_t = 3)]
    format: u8,
    /// The limit on the size of each node's history.
    #[arg(long, default_value = "1GiB")]
    max_bytes: String,
}

const NAMES: u64 = 1_000_000;
const SCOPES_PER_SESSION: u64 = 64;
const SEARCHES: u64 = 21;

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

/// Opens session `number`, acquires its scopes, and closes it. Returns the epoch of the first
/// scope.
async fn hold_briefly(client: &Client, number: u64) -> Result<u64> {
    let session_id = scale::open(client, &format!("worker-{}", number % 50)).await?;
    let first = number * SCOPES_PER_SESSION;
    let request = AcquireManyRequest {
        scopes: (first..first + SCOPES_PER_SESSION).map(scope).collect(),
        session_id: session_id.clone(),
        request_id: 1,
        ..AcquireManyRequest::default()
    };
    let epoch = client.acquire_many(request).await?.grants[0].epoch;
    client.close(CloseRequest { session_id }).await?;
    Ok(epoch)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = ScaleArguments::parse();
    let mut cluster = Cluster::init_as(&["--format", &arguments.format.to_string()])?;
    cluster.arguments = vec!["--history-max-bytes".into(), arguments.max_bytes];
    cluster.start_all().await?;
    let client = cluster.library_client()?;
    let next = Cell::new(0);
    let sessions = arguments.events.div_ceil(2 * SCOPES_PER_SESSION);
    let mut samples = Vec::new();
    for part in 1..=SEARCHES {
        let number = next.replace(next.get() + 1);
        samples.push((
            scope(number * SCOPES_PER_SESSION),
            hold_briefly(&client, number).await?,
        ));
        let work = async |_| {
            while next.get() < sessions * part / SEARCHES {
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
    if arguments.format >= 3 {
        search(&cluster, &samples).await?;
        show_sizes(&cluster, "after the searches")?;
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

/// Times whole `epochctl` processes.
async fn search(cluster: &Cluster, samples: &[(String, u64)]) -> Result<()> {
    for flag in ["--limit", "--at", "--epoch"] {
        let mut times = Vec::new();
        let mut found = 0;
        for (scope, epoch) in samples {
            let value = match flag {
                "--limit" => 100,
                "--at" => start_ms(*epoch, u64::MAX),
                _ => *epoch,
            };
            let begun = boot();
            let ran = cluster
                .epochctl(&["-o", "json", "history", scope, flag, &value.to_string()])
                .await?;
            times.push(since(begun));
            // If the requested time has been pruned from the history, the search fails, which
            // counts as 0 grants.
            found += ran
                .json()
                .and_then(|page| Ok(array(&page, "grants")?.len()))
                .unwrap_or(0);
        }
        ensure!(found > 0, "{flag} has found nothing");
        times.sort();
        let median = times[times.len() / 2];
        let slowest = times[times.len() - 1];
        println!("history SCOPE {flag}: median {median:?}, slowest {slowest:?}, {found} grants");
    }
    Ok(())
}
