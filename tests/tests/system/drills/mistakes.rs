//! The drill `resource` must name each mistake that is planted in a service, and no other. The
//! mistakes that need a real store are in `resource.rs`.

mod service;

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use epoch_lab::Mistake;
use epoch_tests::command_line::{
    ProcessOutput, Subprocess, captured, epochctl, run_long, run_offline,
};
use epoch_tests::{eventually, procfs};
use rustix::process::Signal;
use serde_json::Value;
use tokio::process::Command;

use self::service::{Behaviour, PREFIX};
use super::on_own_cluster;

/// Completes `command` with the commands for a new service, and runs it.
async fn drill(mut command: Command, behaviour: Behaviour) -> Result<ProcessOutput> {
    command.args(behaviour.audience.map(|name| format!("--audience={name}")));
    let (url, _server) = service::serve(behaviour).await?;
    let note = format!(r#"curl -sS --fail-with-body "{url}/notes/$DRILL_KEY_URL""#);
    let certified = format!(r#"{note} -H "Epoch-Certificate: $DRILL_CERTIFICATE""#);
    command.args([
        format!("--prefix={PREFIX}"),
        "--signatures=2".to_owned(),
        format!(r#"--start-command=curl -sSf {url}/start -d "$EPOCH_PIN $EPOCHCTL_ENDPOINTS""#),
        format!(r#"--write-command={certified} -X PUT -d "$DRILL_VALUE""#),
        format!("--barrier-command={certified} -X POST"),
        format!("--read-command={note}"),
    ]);
    run_long(&mut command).await
}

fn questions(ran: &ProcessOutput) -> Result<Vec<Value>> {
    let questions = ran.json()?["drills"][0]["questions"].take();
    Ok(serde_json::from_value(questions)?)
}

fn verdicts(ran: &ProcessOutput) -> Result<Value> {
    let verdict = |mut question: Value| question["verdict"].take();
    Ok(questions(ran)?.into_iter().map(verdict).collect())
}

/// Checks that the drill names exactly these mistakes, also from its recording, and in its report.
async fn names(mistakes: &[Mistake]) -> Result<()> {
    let out = tempfile::tempdir()?;
    let behaviour = Behaviour {
        mistakes: mistakes.to_vec(),
        audience: (mistakes == [Mistake::NoAudienceCheck]).then_some("notes-service"),
        asks_cluster: false,
    };
    let ran = drill(on_own_cluster("resource", out.path())?, behaviour).await?;
    ran.exits(1, &[])?;
    let mut named = Vec::<Mistake>::new();
    for mut question in questions(&ran)? {
        named.extend(serde_json::from_value::<Vec<Mistake>>(
            question["mistakes"].take(),
        )?);
    }
    named.sort();
    named.dedup();
    ensure!(named == mistakes, "{named:?}: {:#}", ran.json()?);
    let report = fs::read_to_string(out.path().join("report.html"))?;
    ensure!(mistakes.iter().all(|it| report.contains(it.page())));
    let recording = out.path().join("resource.jsonl");
    ensure!(!fs::read_to_string(&recording)?.contains("eyJ"));
    let checked = run_offline(format!("drill check {} -o json", recording.display())).await?;
    assert_eq!(questions(&checked)?, questions(&ran)?);
    Ok(())
}

fn with_commands(out: &Path, commands: &[&str]) -> Result<Command> {
    let mut command = on_own_cluster("resource", out)?;
    command.args(commands);
    Ok(command)
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn commands_that_do_not_work_fail_the_drill_with_their_output() -> Result<()> {
    let (write, read) = ("--write-command=true", "--read-command=echo same");
    for (commands, part) in [
        (
            &["--write-command=echo no route; false", read][..],
            "no route",
        ),
        (&[write, read], "false-success"),
        (
            &["--write-command=no-such-program", read],
            "could not be run",
        ),
        (
            &[
                "--start-command=echo port in use; exit 3",
                "--write-command=false",
                read,
            ],
            "port in use",
        ),
    ] {
        let out = tempfile::tempdir()?;
        let ran = run_long(&mut with_commands(out.path(), commands)?).await?;
        ran.exits(1, &[])?;
        ensure!(ran.json()?.to_string().contains(part), "{ran:?}");
        ensure!(!verdicts(&ran)?.to_string().contains("passed"), "{ran:?}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_interrupted_drill_stops_the_resource_and_a_hanging_write() -> Result<()> {
    let (out, folder) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let path = folder.path().to_string_lossy();
    let hang = |name: &str| format!("cd '{path}'; touch {name}; tail -f \"$PWD/{name}\" & wait");
    let commands = [
        &format!("--start-command={}", hang("started")),
        &format!("--write-command={}", hang("writing")),
        "--read-command=true",
    ];
    let drill = Subprocess::spawn(captured(&mut with_commands(out.path(), &commands)?))?;
    for name in ["started", "writing"] {
        eventually!(procfs::processes_with(&format!("{path}/{name}"))? == 1);
    }
    drill.signal(Signal::INT)?;
    let ended = drill.output().await?;
    ended.exits(1, &[])?;
    assert_eq!(ended.json()?["drills"][0]["incomplete"], true);
    eventually!(procfs::processes_with(&path)? == 0);
    Ok(())
}

mod slow {
    use epoch_tests::cluster::Cluster;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (shell): run scripts/test long"]
    async fn each_other_mistake_is_named_alone() -> Result<()> {
        for mistake in [
            Mistake::FalseSuccess,
            Mistake::FalseRefusal,
            Mistake::FenceRaisedUnverified,
            Mistake::NoAudienceCheck,
            Mistake::BarrierNotAtomic,
            Mistake::RightfulRefused,
            Mistake::BundlesNotFollowed,
        ] {
            names(&[mistake]).await?;
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (shell): run scripts/test long"]
    async fn asking_the_cluster_does_not_pass_for_a_fence() -> Result<()> {
        let out = tempfile::tempdir()?;
        let behaviour = Behaviour {
            asks_cluster: true,
            ..Behaviour::default()
        };
        // With this flag, only the course of the races can leave their question open.
        let ran = drill(with_commands(out.path(), &["--no-service"])?, behaviour).await?;
        ran.exits(1, &[])?;
        ensure!(ran.stdout.contains("revoke-refused-as-barrier"), "{ran:?}");
        ensure!(!ran.stdout.contains("one-key-trusted"), "{ran:?}");
        let verdicts = verdicts(&ran)?;
        assert_eq!([&verdicts[2], &verdicts[3]], ["untested", "passed"]);
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (shell): run scripts/test long"]
    async fn with_a_running_cluster_and_service_the_verdict_is_partial_and_nothing_stays()
    -> Result<()> {
        let mut cluster = Cluster::start().await?;
        let leader = cluster.leader().await?;
        let arguments = ["drill", "run", "resource", "--cluster", "-o", "json"];
        let mut command = epochctl(&cluster.endpoints(), arguments)?;
        command.arg(format!("--pin={}", cluster.pin()?));
        command.arg("--out").arg(cluster.path().join("drill"));
        let behaviour = Behaviour {
            audience: Some("notes-service"),
            ..Behaviour::default()
        };
        let ran = drill(command, behaviour).await?;
        ran.exits(5, &["could not test everything"])?;
        // With two signatures, the fourth question finds neighbouring epochs only by chance.
        let verdicts = verdicts(&ran)?;
        assert_eq!([0, 1, 2, 4, 5].map(|at| &verdicts[at]), ["untested"; 5]);
        assert_eq!(cluster.leader().await?, leader);
        assert_eq!(cluster.metric(leader, "epochd_sessions").await?, 0);
        cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (shell): run scripts/test long"]
    async fn nine_mistakes_of_one_resource_are_each_named() -> Result<()> {
        names(&[
            Mistake::BarrierIneffective,
            Mistake::RevokeRefusedAsBarrier,
            Mistake::CertificateOptional,
            Mistake::ForeignKeyTrusted,
            Mistake::NoExpiryCheck,
            Mistake::TooFewSignatures,
            Mistake::ScopeComparedLoosely,
            Mistake::HolderlessWrite,
            Mistake::IncarnationIgnored,
        ])
        .await
    }
}
