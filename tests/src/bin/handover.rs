//! Measures the time without a grant when the leader changes: by a transfer, by SIGTERM and by
//! SIGKILL. Starts its own cluster, from `EPOCHD_BIN` if that is set.

#![expect(clippy::print_stdout, reason = "the figures are the output")]

use std::time::Duration;

use anyhow::Result;
use clap::Parser;
use epoch_tests::clock::boot_ns;
use epoch_tests::cluster::{Cluster, LeaderChange};
use epoch_tests::load::Load;

#[derive(Debug, Parser)]
struct HandoverArguments {
    /// Leader changes of each kind.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    times: u32,
    /// Clients that acquire and release throughout.
    #[arg(long, default_value_t = 8)]
    clients: u64,
}

/// Lets the cluster settle before and after each change.
const PAUSE: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Result<()> {
    let HandoverArguments { times, clients } = HandoverArguments::parse();
    let mut cluster = Cluster::start().await?;
    println!("time without a grant, in ms, over {times} changes each");
    for (name, how) in [
        ("leader transfer", LeaderChange::Transfer),
        ("SIGTERM", LeaderChange::Terminate),
        ("kill -9", LeaderChange::Kill),
    ] {
        let load = Load::start(&cluster, clients, 1_000).await?;
        let mut spans = Vec::new();
        for _ in 0..times {
            tokio::time::sleep(PAUSE).await;
            let from_ns = boot_ns();
            cluster.change_leader(how).await?;
            tokio::time::sleep(PAUSE).await;
            spans.push((from_ns, boot_ns()));
            cluster.start_all().await?;
        }
        let history = load.finish(&cluster).await?;
        let gap_ms = |(from, until)| history.longest_gap(from, until).as_millis();
        let mut gaps: Vec<_> = spans.into_iter().map(gap_ms).collect();
        gaps.sort_unstable();
        let [min, median, max] = [0, gaps.len() / 2, gaps.len() - 1].map(|rank| gaps[rank]);
        println!("{name}: min {min}, median {median}, max {max}");
    }
    cluster.unharmed()
}
