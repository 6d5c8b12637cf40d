//! This file tests that `epochctl acquire` reports the true outcome if its first try arrives after
//! the retry was refused.

use anyhow::{Context as _, Result};
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::{ProcessOutput, run_epochctl};
use tonic::Code;

use super::relay::{self, Call};

/// The moment at which the scope becomes free and the first try arrives.
#[derive(Clone, Copy, PartialEq)]
enum Arrival {
    BeforeCancel,
    /// Like `BeforeCancel`, but the first try's grant is revoked at once.
    Revoked,
    AfterExit,
}

/// Acquires a held scope. Returns the command's output, and whether its session holds the scope in the end.
async fn acquire(
    cluster: &Cluster,
    arguments: &[&str],
    arrival: Arrival,
) -> Result<(ProcessOutput, bool)> {
    let (client, scope) = (cluster.client(1)?, arguments[0]);
    let holder = client.open("holder", "1h").await?;
    let session = client.open("late", "1h").await?;
    client.acquire(scope, &holder, 1).await?.ok()?;
    let arrive = async |first: &Option<Call>| {
        cluster.epochctl_ok(&["revoke", scope]).await?;
        first.as_ref().context("no acquire")?.deliver().await
    };

    let [node, ..] = cluster.addresses(1)?;
    let (proxy, mut calls) = relay::start(node).await?;
    let mut first = None;
    let relay = async {
        while let Some(mut call) = calls.recv().await {
            if call.is("Acquire") && first.is_none() {
                call.fail(Code::Unavailable)?;
                first = Some(call);
                continue;
            }
            if call.is("CancelWait") && arrival != Arrival::AfterExit {
                arrive(&first).await?;
                if arrival == Arrival::Revoked {
                    cluster.epochctl_ok(&["revoke", scope]).await?;
                }
            }
            tokio::spawn(call.pass_on());
        }
        anyhow::bail!("the proxy has ended")
    };
    let words = [&["acquire", "--session", &session], arguments].concat();
    let output = tokio::select! {
        failure = relay => return failure,
        output = run_epochctl(&proxy, &words) => output?,
    };
    if arrival == Arrival::AfterExit {
        arrive(&first).await?;
    }
    let again = client.acquire(scope, &session, 1).await?;
    Ok((output, again.text.contains("ALREADY_HELD")))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_late_first_attempt_leaves_no_hidden_grant() -> Result<()> {
    let mut cluster = Cluster::init_single_as(&[])?;
    cluster.start_all().await?;
    for (arguments, arrival, code, is_held) in [
        (&["a"][..], Arrival::AfterExit, 3, false),
        (&["c", "b"], Arrival::AfterExit, 3, false),
        (&["d"], Arrival::BeforeCancel, 0, true),
        (&["f", "e"], Arrival::BeforeCancel, 0, true),
        (&["g", "--request-id", "7"], Arrival::AfterExit, 6, true),
        (&["h", "i"], Arrival::Revoked, 4, false),
    ] {
        let (output, holds) = acquire(&cluster, arguments, arrival).await?;
        assert_eq!(
            (output.code, holds),
            (Some(code), is_held),
            "{arguments:?}: {output:?}"
        );
        assert_eq!(output.stderr.contains("unknown"), code == 6, "{output:?}");
        let names_the_rest = output.stderr.contains("may still hold the others");
        assert_eq!(names_the_rest, arrival == Arrival::Revoked, "{output:?}");
    }
    cluster.unharmed()
}
