//! This file runs clusters for 25 years of simulated time, and `form` with a wrong clock.
//!
//! libfaketime shifts the clock of `epochctl`, of `curl` and of the nodes' TLS. It cannot shift the
//! clock of consensus, so the nodes' clocks are also bent.
//!
//! Each jump of the clocks costs an election. So the clocks jump by up to a year, and by less as an
//! expiry comes near. The chain of trust bundles therefore stays far shorter than in real time.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::clock::unix_ms;
use epoch_tests::cluster::{array, number, text};
use epoch_tests::command_line::run;
use epoch_tests::wait;
use epochd_enrolment::Certificate;
use serde_json::Value;
use tokio::process::Command;

use super::hosts::Hosts;

const DAY_S: u64 = 86_400;
const YEAR_S: u64 = 366 * DAY_S;

/// Returns the variables that shift a process's wall clock by the offset in the file `faketime`.
async fn faketime(hosts: &Hosts) -> Result<Vec<(&'static str, String)>> {
    let found = run(&mut Command::new("libfaketime-path")).await?;
    found.exits(0, &[])?;
    let file = hosts.local.path().join("faketime");
    Ok(vec![
        ("LD_PRELOAD", found.stdout.trim().to_owned()),
        ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
        ("FAKETIME_NO_CACHE", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("NO_FAKE_STAT", "1".to_owned()),
    ])
}

fn set_faketime(hosts: &Hosts, offset: &str) -> Result<()> {
    let file = hosts.local.path().join("faketime");
    fs::write(file.with_extension("new"), offset)?;
    Ok(fs::rename(file.with_extension("new"), file)?)
}

/// Who runs `epochctl cluster form`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Installation {
    /// A job does, and clients mount the store's `client-ca.pem`.
    Chart,
    /// The operator does when `status` asks for it, and clients have a copy of `client-ca.pem`.
    Package,
}

async fn install(installation: Installation) -> Result<Hosts> {
    let mut hosts = Hosts::new(3).await?;
    set_faketime(&hosts, "+0")?;
    hosts.environment = faketime(&hosts).await?;
    hosts.local.make_bendable()?;
    for host in 1..=3 {
        for (name, value) in &hosts.environment {
            hosts.local.set_environment(host, name, value)?;
        }
        hosts.start_waiting(host).await?;
    }
    if installation == Installation::Chart {
        hosts.formed("--scheduled").await?;
    } else {
        hosts.formed("").await?;
        hosts.give_clients_the_ca()?;
    }
    Ok(hosts)
}

/// Waits until the nodes have renewed the bundle, and the only findings are warnings of an expiry.
async fn settled_findings(hosts: &Hosts) -> Result<Vec<Value>> {
    wait::until("the cluster has settled", async || {
        let status = hosts.operate("status").await?;
        ensure!(
            number(&status["bundle"], "left_s")? > 25 * DAY_S,
            "{status}"
        );
        let mut findings = array(&status["health"], "findings")?.to_vec();
        // The speed of the test's machine is not the subject.
        findings.retain(|finding| finding["kind"] != "link_slow" && finding["kind"] != "disk_slow");
        ensure!(
            findings
                .iter()
                .all(|finding| finding["kind"] == "tls_expiring"),
            "{findings:?}"
        );
        Ok(findings)
    })
    .await
}

/// Runs the commands that a finding asks for.
async fn obey(hosts: &Hosts, finding: &Value) -> Result<()> {
    let action = text(finding, "action")?;
    ensure!(action.contains("epochctl cluster form"), "{finding}");
    hosts.formed("").await?;
    if action.contains("--clients-have-ca") {
        hosts.give_clients_the_ca()?;
        hosts.formed("--clients-have-ca").await?;
    }
    Ok(())
}

/// Returns half of the time that the first certificate or CA in any node's files has left. The files
/// are the source, so that the steps do not depend on what `status` watches.
fn next_step_s(hosts: &Hosts, offset_s: u64) -> Result<u64> {
    let now_s = unix_ms() / 1_000 + offset_s;
    let mut step_s = YEAR_S;
    for host in 1..=3 {
        for name in ["peer.pem", "peer-ca.pem", "server.pem"] {
            for certificate in Certificate::parse_all(&hosts.tls_file(host, name)?) {
                let left_s = certificate.expires_s.saturating_sub(now_s);
                ensure!(
                    left_s > 7 * DAY_S,
                    "{name} of host {host} is about to expire"
                );
                step_s = step_s.min(left_s / 2);
            }
        }
    }
    Ok(step_s)
}

/// Connects with OpenSSL, which unlike rustls also checks the dates of the CA.
async fn check_with_curl(hosts: &Hosts, host: u64, installation: Installation) -> Result<()> {
    let [client, ..] = hosts.local.addresses(host)?;
    let ca = match installation {
        Installation::Chart => "keys/client-ca.pem",
        Installation::Package => "clients.pem",
    };
    let mut curl = Command::new("curl");
    curl.args([
        "-fsS",
        "--noproxy",
        "*",
        "--cacert",
        ca,
        &format!("https://{client}/livez"),
    ])
    .envs(hosts.environment.iter().cloned())
    .current_dir(hosts.local.path());
    run(&mut curl).await?.exits(0, &[])
}

/// Runs a cluster for 25 years. Returns the problems that `status` has reported, each with its day.
async fn run_for_25_years(installation: Installation) -> Result<Vec<String>> {
    let mut hosts = install(installation).await?;
    let first_cas = [
        hosts.read("keys/peer-ca.pem")?,
        hosts.read("keys/client-ca.pem")?,
    ];
    let mut announced = Vec::new();
    let mut epoch = 0;
    let mut offset_s = 0;
    let mut step = 0;
    while offset_s < 25 * YEAR_S {
        step += 1;
        offset_s += next_step_s(&hosts, offset_s)?;
        let day = || format!("on day {}", offset_s / DAY_S);
        set_faketime(&hosts, &format!("+{offset_s}"))?;
        for host in 1..=3 {
            hosts.local.bend(host, i64::try_from(offset_s * 1_000)?)?;
        }
        // After a restart of all nodes, every certificate is read and verified anew.
        if step % 3 == 0 {
            hosts.local.kill_all()?;
            (1..=3).try_for_each(|host| hosts.local.start_node(host))?;
        }
        let findings = settled_findings(&hosts).await.with_context(day)?;
        for finding in &findings {
            announced.push(format!("{}: {}", day(), text(finding, "problem")?));
        }
        if installation == Installation::Chart {
            hosts.formed("--scheduled").await.with_context(day)?;
            let server = Certificate::parse(&hosts.tls_file(step % 3 + 1, "server.pem")?)?;
            ensure!(server.lifetime_s() <= 825 * DAY_S);
        } else {
            let mut actions = BTreeSet::new();
            for finding in findings
                .iter()
                .filter(|finding| actions.insert(finding["action"].to_string()))
            {
                obey(&hosts, finding).await.with_context(day)?;
            }
        }
        let next = hosts.grant().await.with_context(day)?;
        ensure!(next > epoch);
        epoch = next;
        check_with_curl(&hosts, step % 3 + 1, installation)
            .await
            .with_context(day)?;
    }
    assert_eq!(settled_findings(&hosts).await?, Vec::<Value>::new());
    let last_cas = hosts.tls_file(1, "peer-ca.pem")? + &hosts.read("keys/client-ca.pem")?;
    ensure!(first_cas.iter().all(|first| !last_cas.contains(first)));
    Ok(announced)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (libfaketime, shell): run scripts/test long"]
    async fn the_charts_job_keeps_a_cluster_running_for_25_years() -> Result<()> {
        let announced = run_for_25_years(Installation::Chart).await?;
        // The job is ahead of every warning, except where it waits for clients to get a new CA.
        let is_expected = |problem: &String| problem.contains("server certificate");
        ensure!(announced.iter().all(is_expected), "{announced:#?}");
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (libfaketime, shell): run scripts/test long"]
    async fn the_commands_that_status_asks_for_keep_a_cluster_running_for_25_years() -> Result<()> {
        let announced = run_for_25_years(Installation::Package).await?;
        // The peer CA is missing here if a run for another certificate has replaced it early.
        for part in ["peer listener", "client listener", "server certificate"] {
            ensure!(
                announced.iter().any(|problem| problem.contains(part)),
                "{part}: {announced:#?}"
            );
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (libfaketime): run scripts/test long"]
    async fn a_workstation_with_a_wrong_clock_issues_nothing() -> Result<()> {
        let mut hosts = Hosts::waiting(1).await?;
        hosts.environment = faketime(&hosts).await?;
        for (offset, side) in [("+3d", "ahead of"), ("-3d", "behind")] {
            set_faketime(&hosts, offset)?;
            hosts
                .form("")
                .await?
                .exits(2, &["this machine's clock", side])?;
        }
        ensure!(hosts.none_is_enrolled() && !hosts.keys().join("client-ca.pem").exists());

        set_faketime(&hosts, "+0")?;
        hosts.formed("").await?;
        let files = || {
            anyhow::Ok([
                hosts.tls_file(1, "server.pem")?,
                hosts.read("keys/peer-ca-key.pem")?,
            ])
        };
        let before = files()?;
        set_faketime(&hosts, "+3d")?;
        for more in ["--new-ca peer", "--name lb.example"] {
            hosts
                .form(more)
                .await?
                .exits(2, &["this machine's clock"])?;
        }
        assert_eq!(files()?, before);
        Ok(())
    }
}
