//! This file tests that `epochctl release` reports the true outcome if its answer is lost, and its
//! retry finds the next holder.

use anyhow::Result;
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::command_line::{ProcessOutput, run_epochctl};
use tonic::Code;

use super::relay;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Case {
    Released,
    RevokedBefore,
    HistoryDenied,
    LookDenied,
    /// The same session takes the scope again.
    HeldAgain,
    /// The holder releases the scope, and the command names another session with the same holder
    /// name.
    OfStranger,
}

async fn release(cluster: &Cluster, case: Case) -> Result<ProcessOutput> {
    let client = cluster.client(1)?;
    let scope = &format!("{case:?}");
    let session = client.open("first", "1h").await?;
    let next = match case {
        Case::HeldAgain => session.clone(),
        _ => client.open("next", "1h").await?,
    };
    let caller = match case {
        Case::OfStranger => client.open("first", "1h").await?,
        _ => session.clone(),
    };
    let grant = client.acquire(scope, &session, 1).await?;
    let epoch = number(&grant.body, "epoch")?.to_string();
    if case == Case::RevokedBefore {
        cluster.epochctl_ok(&["revoke", scope]).await?;
    }

    let [node, ..] = cluster.addresses(1)?;
    let (proxy, mut calls) = relay::start(node).await?;
    let relay = async {
        let mut is_first = true;
        while let Some(mut call) = calls.recv().await {
            if call.is("Release") && is_first {
                is_first = false;
                call.deliver().await?;
                if case == Case::OfStranger {
                    client
                        .release(scope, &session, epoch.parse()?)
                        .await?
                        .ok()?;
                }
                client.acquire(scope, &next, 2).await?.ok()?;
                call.fail(Code::Unavailable)?;
            } else if call.is("List") && case == Case::HistoryDenied
                || call.is("Certify") && case == Case::LookDenied
            {
                call.fail(Code::PermissionDenied)?;
            } else {
                tokio::spawn(call.pass_on());
            }
        }
        anyhow::bail!("the proxy has ended")
    };
    let words = ["release", scope, "--epoch", &epoch, "--session", &caller];
    tokio::select! {
        failure = relay => failure,
        output = run_epochctl(&proxy, &words) => output,
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_release_that_worked_is_told_from_a_revocation() -> Result<()> {
    let mut cluster = Cluster::init_single_as(&[])?;
    cluster.start_all().await?;
    for (case, code, printed) in [
        (Case::Released, 0, "released"),
        (Case::RevokedBefore, 4, ""),
        (Case::HistoryDenied, 4, ""),
        (Case::LookDenied, 4, ""),
        (Case::HeldAgain, 0, "released"),
        (Case::OfStranger, 4, ""),
    ] {
        let output = release(&cluster, case).await?;
        assert_eq!(
            (output.code, output.stdout.trim()),
            (Some(code), printed),
            "{output:?}"
        );
        // The outcome is in doubt for a stranger too, because `Certify` gives it the same refusal
        // as a holder that has lost its permission.
        let is_in_doubt = output.stderr.contains("may have released it");
        assert_eq!(
            is_in_doubt,
            matches!(
                case,
                Case::HistoryDenied | Case::LookDenied | Case::OfStranger
            ),
            "{output:?}"
        );
    }
    cluster.unharmed()
}
