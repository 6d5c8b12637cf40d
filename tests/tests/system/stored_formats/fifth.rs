//! `format-5.tar.gz` holds what version 0.2.0 stored: a formed cluster with its keys, a backup, an
//! archive of its history, a drill's record, a folder, a git repository and a gateway's ledger.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_core::{Intent, PayloadDigest, Reason};
use epoch_guard::sqlite::{SqliteGuard, Write, WriteError};
use epoch_tests::binaries::binary;
use epoch_tests::clock;
use epoch_tests::cluster::{Cluster, array, number, text};
use epoch_tests::command_line::{ProcessOutput, epochctl, run, run_offline};
use epoch_tests::git_server::GIT_ENV;
use epoch_tests::ports::Ports;
use epoch_tests::report::pinned_guard;
use rusqlite::Connection;
use serde_json::{Value, json};
use tokio::process::Command;

use super::{raise_to_newest, stored_grants};
use crate::addresses::{move_nodes, place};
use crate::history::grants;

const SAMPLE: &str = "format-5";

/// Runs `epochctl` in the sample's folder, as the tenant that wrote the sample.
async fn as_tenant(cluster: &Cluster, line: &str) -> Result<ProcessOutput> {
    let line = line.replace("EPOCHCTL", &binary("epochctl")?.to_string_lossy());
    let mut command = epochctl(&cluster.endpoints(), line.split(' '))?;
    command.current_dir(cluster.path()).envs(GIT_ENV);
    command.envs([
        ("EPOCHCTL_TOKEN_FILE", "team-a.token"),
        ("EPOCHCTL_OUTPUT", "json"),
    ]);
    run(&mut command).await
}

/// Moves the sample's nodes to `ports`, and starts them.
async fn start(cluster: &mut Cluster, ports: &Ports) -> Result<()> {
    for id in cluster.ids() {
        cluster.inspect(id, &[])?;
        // The test calls the nodes in plaintext.
        for file in ["tls/server.pem", "tls/server-key.pem"] {
            fs::remove_file(cluster.folder(id).join(file))?;
        }
    }
    move_nodes(cluster, &[1, 2, 3].map(|id| (id, place(ports, id)))).await?;
    cluster.call_as(token(cluster, "keys/operator.token")?.as_str());
    cluster.start_all().await
}

fn token(cluster: &Cluster, file: &str) -> Result<String> {
    let token = fs::read_to_string(cluster.path().join(file))?;
    Ok(token.trim_end().to_owned())
}

/// Unpacks the sample, with its nodes and its root key where the launcher expects them.
fn unpack() -> Result<Cluster> {
    let cluster = Cluster::stored(SAMPLE)?;
    let folder = cluster.path();
    fs::copy(
        folder.join("keys/root-key.json"),
        folder.join("root-key.json"),
    )?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_folders_and_the_backup_open_whole_and_are_raised() -> Result<()> {
    let (mut cluster, ports) = (unpack()?, Ports::claim()?);
    let stored = stored_grants(&cluster)?;
    let (revoked, held) = stored.split_last().context("no grants")?;
    let mut restored = cluster.restored(&cluster.path().join("last.backup"), 0)?;
    restored.call_as(&token(&cluster, "keys/operator.token")?);
    tokio::try_join!(start(&mut cluster, &ports), restored.start_all())?;

    for client in [cluster.client(2)?, restored.client(1)?] {
        assert_eq!(client.cluster().await?["format"], 5);
        let record = client.get("/v1/record", &[("scope", "jobs/1")]).await?;
        assert_eq!(record.ok()?["epoch"], held[0]["epoch"]);
        raise_to_newest(client).await?;
    }
    for client in cluster.clients() {
        for grant in held {
            let found = client.scope(text(grant, "scope")?).await?;
            for field in ["epoch", "holder", "position"] {
                assert_eq!(found[field], grant[field]);
            }
        }
        let ended = grants(&client, &[("scope", text(revoked, "scope")?)]).await?;
        assert_eq!(ended[0]["cause"], "revoked");
    }

    // A grant from before the raise can be resumed, once it is the only one of its session.
    let tenant = token(&cluster, "team-a.token")?;
    let client = cluster.client(1)?.with_token(Some(&tenant));
    let (grant, others) = held.split_first().context("no held grant")?;
    for other in others {
        let (scope, session) = (text(other, "scope")?, text(other, "session_id")?);
        let epoch = number(other, "epoch")?;
        client.release(scope, session, epoch).await?.ok()?;
    }
    let resume = json!({
        "scope": grant["scope"], "session_id": grant["session_id"], "epoch": grant["epoch"],
        "request_id": 1, "step": 1,
    });
    let resumed = client.post("/v1/resume", &resume).await?.ok()?;
    ensure!(number(&resumed["grant"], "epoch")? > number(grant, "epoch")?);
    restored.unharmed()?;
    cluster.stop_and_compare().await
}

#[tokio::test]
async fn the_archive_and_the_drills_record_verify_offline() -> Result<()> {
    let mut cluster = unpack()?;
    let (folder, pin) = (cluster.path().display(), cluster.pin()?);
    let verify = format!("history verify {folder}/archive.jsonl --pin {pin}");
    run_offline(verify).await?.exits(0, &[])?;
    let checked = run_offline(format!("drill check -o json {folder}/drill.jsonl")).await?;
    checked.exits(0, &[])?;
    let checked = checked.json()?;
    ensure!(number(&array(&checked, "drills")?[0]["history"], "grants")? > 0);
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn the_folder_and_the_repository_keep_their_fences_and_intents() -> Result<()> {
    let (mut cluster, ports) = (unpack()?, Ports::claim()?);
    start(&mut cluster, &ports).await?;
    let store = format!("file://{}/store", cluster.path().display());
    let fenced = async |scope: &str, line: &str| {
        let line = format!("run {scope} --holder team-a/new -- EPOCHCTL {line}");
        as_tenant(&cluster, &line).await?.json()
    };

    let keep = format!("object retention {store} --intent-age 3650d");
    as_tenant(&cluster, &keep).await?.exits(0, &[])?;
    fenced("jobs/objects", &format!("object get {store} note.md copy")).await?;
    assert_eq!(fs::read(cluster.path().join("copy"))?, b"stored\n");
    let put = format!("object put {store} note.md copy --intent first");
    let replayed = json!({"revision": 1, "replayed": true});
    assert_eq!(fenced("jobs/objects", &put).await?, replayed);

    let early = "run jobs/git --holder team-a/new -- EPOCHCTL git advance app.git";
    let refused = as_tenant(&cluster, early).await?;
    refused.exits(1, &["Convert the git fences"])?;
    let converted = as_tenant(&cluster, "git convert app.git").await?.json()?;
    assert_eq!(converted["converted"], 1);
    let barrier = fenced("jobs/git", "git advance app.git").await?;
    let mut show = Command::new("git");
    show.args(["-C", "app.git", "for-each-ref", "--format=%(contents)"]);
    let shown = run(show.current_dir(cluster.path()).envs(GIT_ENV)).await?;
    let epoch = &barrier["epoch"];
    for subject in [
        &format!("epoch {epoch}, revision 1: team-a/new raised the fence"),
        "epoch 1842606371708929, revision 1: team-a/old pushed main",
    ] {
        ensure!(shown.stdout.contains(subject), "{shown:?}");
    }
    cluster.unharmed()
}

/// Repeats the ledger's stored intent under a new grant of `cluster`, and returns the stored answer.
async fn replay(cluster: &Cluster, tenant: &str, ledger: &mut Connection) -> Result<Replay> {
    let client = cluster.client(1)?.with_token(Some(tenant));
    let session = client.open("team-a/new", "10m").await?;
    let grant = client.acquire("jobs/mail", &session, 1).await?.ok()?;
    let (_trust, guard) = pinned_guard(cluster.library_client()?, cluster.pin()?).await?;
    let payload = ledger.query_row("SELECT payload FROM epoch_intent", [], |row| row.get(0))?;
    let intent = Intent {
        id: "one".parse()?,
        payload: PayloadDigest(payload),
    };
    let write = Write {
        scope: &"jobs/mail".parse()?,
        certificate: text(&grant, "certificate")?.into(),
        intent: Some(&intent),
        expected_revision: None,
        now_ms: clock::unix_ms(),
    };
    match guard.write(ledger, &write, |_| Ok::<_, rusqlite::Error>(Vec::new())) {
        Ok(admitted) => Ok(Replay::Answer(String::from_utf8(admitted.outcome)?)),
        Err(WriteError::Guard(error)) => Ok(Replay::Refused(error.reason())),
        Err(WriteError::Business(error)) => Err(error.into()),
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Replay {
    Answer(String),
    Refused(Reason),
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ledger_takes_its_own_cluster_and_keeps_its_answer_and_its_doubt() -> Result<()> {
    let (mut cluster, ports) = (unpack()?, Ports::claim()?);
    let mut restored = cluster.restored(&cluster.path().join("last.backup"), 0)?;
    restored.call_as(&token(&cluster, "keys/operator.token")?);
    tokio::try_join!(start(&mut cluster, &ports), restored.start_all())?;
    let file = cluster.path().join("ledger.db");
    let mut ledger = Connection::open(&file)?;
    let keep = "guard install --database ledger.db --set intent_age=3650d";
    let status = as_tenant(&cluster, keep).await?.json()?;
    assert_eq!(status["cluster"], Value::Null);

    // The file cannot tell the restored cluster from a stranger, until it knows its cluster's id.
    let tenant = token(&cluster, "team-a.token")?;
    let refused = replay(&restored, &tenant, &mut ledger).await?;
    assert_eq!(refused, Replay::Refused(Reason::WrongCluster));
    let answer = Replay::Answer("http1 200\n\nsent".to_owned());
    assert_eq!(replay(&cluster, &tenant, &mut ledger).await?, answer);
    assert_eq!(SqliteGuard::cluster(&ledger)?, Some(cluster.pin()?.cluster));
    let held = restored.client(1)?.scope("jobs/mail").await?;
    let revoke = json!({"scope": "jobs/mail", "epoch": held["epoch"]});
    restored
        .client(1)?
        .post("/v1/revoke", &revoke)
        .await?
        .ok()?;
    assert_eq!(replay(&restored, &tenant, &mut ledger).await?, answer);

    let mut doubts = Command::new(binary("epoch-gateway")?);
    doubts.args(["doubts", "-o", "json", "--ledger"]).arg(&file);
    let doubts = run(&mut doubts).await?.json()?;
    assert_eq!(doubts[0]["summary"], "POST /lost");
    assert_eq!(doubts[0]["state"], "in_doubt");
    restored.unharmed()?;
    cluster.unharmed()
}
