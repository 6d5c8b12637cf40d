//! Loads a running cluster and prints figures: millions of held scopes, live sessions, acquire
//! latency, and churn over a pool of names.

#![expect(clippy::print_stdout, reason = "the figures are the output")]

use std::convert::Infallible;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, Parser, Subcommand};
use epoch_client::{Client, Session};
use epoch_tests::clock::{boot, since};
use epoch_tests::procfs;
use epoch_tests::scale::{self, HoldPlan};
use futures::{StreamExt as _, TryStreamExt as _};

#[derive(Debug, Parser)]
struct ScaleArguments {
    /// The nodes' client listeners, separated by commas.
    #[arg(long, default_value = "127.0.0.1:7600,127.0.0.1:7601,127.0.0.1:7602")]
    endpoints: String,
    #[command(subcommand)]
    command: ScaleCommand,
}

#[derive(Debug, Subcommand)]
enum ScaleCommand {
    /// Acquires scopes and leaves them held, in sessions of 24 h.
    Hold(HoldPlan),
    /// Keeps sessions alive, and measures the CPU time of processes meanwhile.
    Sessions(SessionsPlan),
    /// Measures how long an acquire takes.
    Latency {
        #[arg(long, default_value_t = 16)]
        clients: u64,
        #[arg(long, default_value_t = 10)]
        seconds: u64,
    },
    /// Acquires and releases names drawn from a pool. Each name's epochs must rise.
    Churn(ChurnPlan),
}

#[derive(Debug, Args)]
struct SessionsPlan {
    #[arg(long, default_value_t = 10_000)]
    sessions: u64,
    /// Each session's TTL, in seconds.
    #[arg(long, default_value_t = 10)]
    ttl: u64,
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// A process to measure, such as a node.
    #[arg(long)]
    pid: Vec<u32>,
}

#[derive(Debug, Args)]
struct ChurnPlan {
    #[arg(long, default_value_t = 1_000_000)]
    names: u64,
    #[arg(long, default_value_t = 64)]
    clients: u64,
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// A process whose memory is printed every 30 s, such as a node.
    #[arg(long)]
    pid: Vec<u32>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = ScaleArguments::parse();
    let client = scale::client(&arguments.endpoints)?;
    let start = boot();
    match arguments.command {
        ScaleCommand::Hold(plan) => {
            scale::hold(&client, plan.clone()).await?;
            println!("{} scopes held after {:?}", plan.scopes, since(start));
        }
        ScaleCommand::Sessions(plan) => keep_alive(&client, plan).await?,
        ScaleCommand::Latency { clients, seconds } => {
            let all = scale::latency(&client, clients, Duration::from_secs(seconds)).await?;
            let [p50, p99] = [0.5, 0.99].map(|quantile| all.value_at_quantile(quantile));
            let (count, max) = (all.len(), all.max());
            println!("{count} acquires, p50 {p50} us, p99 {p99} us, max {max} us");
        }
        ScaleCommand::Churn(plan) => {
            let time = Duration::from_secs(plan.seconds);
            let [grants, repeats] = tokio::select! {
                counts = scale::churn(&client, plan.names, plan.clients, time) => counts?,
                Err(error) = print_memory(&plan.pid, start) => return Err(error),
            };
            let elapsed = since(start);
            println!("{grants} grants, {repeats} of names granted before, in {elapsed:?}");
        }
    }
    Ok(())
}

/// Opens the sessions, lets them settle for two TTLs, and then measures.
async fn keep_alive(client: &Client, plan: SessionsPlan) -> Result<()> {
    const CONCURRENT_OPENS: usize = 64;
    let [ttl, time] = [plan.ttl, plan.seconds].map(Duration::from_secs);
    let opens = futures::stream::iter(0..plan.sessions).map(|number| async move {
        let holder = format!("host-{number}").parse()?;
        anyhow::Ok(client.open_session(&holder, ttl).await?)
    });
    let opened: Vec<Session> = opens
        .buffer_unordered(CONCURRENT_OPENS)
        .try_collect()
        .await?;
    tokio::time::sleep(2 * ttl).await;
    let first_index = client.status().await?.applied;
    let before = plan.pid.iter().map(|pid| procfs::cpu_time(*pid));
    let (before, start) = (before.collect::<Result<Vec<_>>>()?, boot());
    tokio::time::sleep(time).await;
    for (pid, before) in plan.pid.into_iter().zip(before) {
        let share = (procfs::cpu_time(pid)? - before).div_duration_f64(since(start));
        println!("process {pid}: {:.1} % of a core", share * 100.0);
    }
    let entries = client.status().await?.applied - first_index;
    let (count, lost) = (
        opened.len(),
        opened.iter().filter_map(Session::loss).count(),
    );
    println!("{count} sessions, {lost} lost; {entries} log entries in {time:?}");
    Ok(())
}

async fn print_memory(processes: &[u32], start: Duration) -> Result<Infallible> {
    let mut tick = tokio::time::interval(Duration::from_secs(30));
    loop {
        tick.tick().await;
        for pid in processes {
            let mebibytes = procfs::resident_bytes(*pid)? >> 20;
            let seconds = since(start).as_secs();
            println!("process {pid}: {mebibytes} MiB after {seconds} s");
        }
    }
}
