//! This file tests signing keys on a running cluster: rotation and retirement without the root key,
//! quorum certificates, and readiness while no node can sign.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, TrustFollower, TrustSettings};
use epoch_core::{KeyId, Trust, Verifier, VerifyError};
use epoch_proto::health::AWAITS_SIGNING_KEY;
use epoch_proto::v1;
use epoch_tests::clock::unix_ms;
use epoch_tests::cluster::{Cluster, array};
use epoch_tests::command_line::{Subprocess, captured, epochctl};
use epoch_tests::grants::JsonGrant;
use epoch_tests::json_client::JsonClient;
use epoch_tests::{caller, eventually, folder, wait};
use rustix::process::Signal;
use tokio::sync::watch;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

const TTL: Duration = Duration::from_secs(60);

/// Acquires and releases until every receiver of `signers` is dropped. The resource must accept
/// each certificate at once. Appends each certificate's key to `signers`.
async fn write(
    client: Client,
    resource: TrustFollower,
    signers: watch::Sender<Vec<KeyId>>,
) -> Result<()> {
    let session = client.open_session(&"writer".parse()?, TTL).await?;
    let scope = uuid::Uuid::new_v4().to_string().parse()?;
    while !signers.is_closed() {
        let grant = session.acquire(&scope).await?;
        let key = resource
            .verify(&grant.certificate(), unix_ms())
            .await?
            .key();
        signers.send_modify(|signers| signers.push(key));
        grant.release().await?;
    }
    Ok(())
}

/// The ids of the keys in a state.
async fn keys(client: &Client, state: &str) -> Result<BTreeSet<KeyId>> {
    let keys = client.keys(v1::KeysRequest::default()).await?.keys;
    let keys = keys.iter().filter(|key| key.state == state);
    keys.map(|key| Ok(key.kid.parse()?)).collect()
}

/// Starts `epochctl run`. Returns it with the path of its command's certificate.
async fn start_job(cluster: &Cluster) -> Result<(Subprocess, String)> {
    let run = "run job --holder job --ttl 1m -- sh -c".split(' ');
    let script = "echo $EPOCH_CERT_FILE; exec sleep 300";
    let mut command = epochctl(&cluster.endpoints(), run.chain([script]))?;
    let mut job = Subprocess::spawn(captured(&mut command))?;
    let path = wait::bounded("the job starts", job.lines()?.next_line()).await??;
    Ok((job, path.context("the job printed nothing")?))
}

/// Checks that `key retire --node` retires all keys of a node. After a rotation, a node has two
/// keys.
async fn all_keys_of_a_node_are_retired(cluster: &Cluster, client: &Client) -> Result<()> {
    let nodes = async || {
        let keys = client.keys(v1::KeysRequest::default()).await?.keys;
        anyhow::Ok(
            keys.iter()
                .filter(|key| key.state != "unendorsed")
                .map(|key| key.node)
                .collect::<Vec<_>>(),
        )
    };
    let before = nodes().await?;
    let twice = before.windows(2).find(|pair| pair[0] == pair[1]);
    let node = twice.context("no node has two keys")?[0];
    let retired = cluster
        .epochctl(&["key", "retire", "--node", &node.to_string()])
        .await?;
    retired.exits(0, &[])?;
    eventually!(!nodes().await?.contains(&node));
    assert_eq!(nodes().await?.len(), before.len() - 2);
    let unknown = cluster.epochctl(&["key", "retire", "--node", "9"]).await?;
    unknown.exits(1, &["node 9 has no key"])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn keys_are_rotated_under_load_and_retired_without_the_root_key() -> Result<()> {
    // Set a short `--key-max-age`, because a new key starts signing only after that much time has
    // passed.
    let ages = ["--key-max-age", "2s", "--bundle-lifetime", "1h"];
    let mut cluster = Cluster::init_as(&ages)?.started().await?;
    let (client, pin) = (cluster.library_client()?, cluster.pin()?);
    fs::remove_file(cluster.path().join("root-key.json"))?;
    let resource =
        TrustFollower::start(client.clone(), pin.clone().into(), TrustSettings::default()).await?;
    // A program that is not async starts its follower on a runtime that does nothing afterwards.
    let start = TrustFollower::start(client.clone(), pin.clone().into(), TrustSettings::default());
    let not_async = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        anyhow::Ok(runtime.block_on(start)?)
    });
    let not_async = not_async.await??;
    let session = client.open_session(&"holder".parse()?, TTL).await?;
    let grant = session.acquire(&"old".parse()?).await?;
    let (job, job_file) = start_job(&cluster).await?;
    let old_keys = keys(&client, "signing").await?;
    assert_eq!(old_keys.len(), 3);

    let (sender, signers) = watch::channel(Vec::new());
    let writers = (0..6).map(|_| write(client.clone(), resource.clone(), sender.clone()));
    let writers = writers.collect();
    client.rotate_keys(v1::RotateRequest::default()).await?;
    eventually!(
        keys(&client, "signing")
            .await?
            .difference(&old_keys)
            .count()
            == 3
    );
    eventually!(signers.borrow().iter().any(|key| !old_keys.contains(key)));
    // A new leader signs with its own new key.
    cluster.replace_leader().await?;
    let so_far = signers.borrow().len();
    eventually!(signers.borrow().len() > so_far + 50);
    drop(signers);
    wait::all(writers).await?;
    for id in cluster.ids() {
        // The old private key is erased.
        eventually!(folder::files(&cluster.folder(id).join("keys"))?.len() == 1);
    }

    // An old key verifies until it is retired. The resource learns of that without a restart.
    let old = grant.certificate();
    let kid = resource.verify(&old, unix_ms()).await?.key();
    ensure!(keys(&client, "verifying").await?.contains(&kid));
    client
        .retire_key(v1::RetireRequest {
            kid: kid.to_string(),
        })
        .await?;
    let verify_old = async || resource.verify(&old, unix_ms()).await;
    eventually!(matches!(
        verify_old().await,
        Err(VerifyError::UnknownKey { .. })
    ));
    eventually!(matches!(
        not_async.verifier().verify(&old, unix_ms()),
        Err(VerifyError::UnknownKey { .. })
    ));
    // Holders get a fresh certificate by themselves.
    eventually!(
        resource
            .verify(&grant.certificate(), unix_ms())
            .await
            .is_ok()
    );
    eventually!(
        resource
            .verify(&fs::read_to_string(&job_file)?, unix_ms())
            .await
            .is_ok()
    );
    job.signal(Signal::TERM)?;
    job.output().await?;

    // All three nodes cosign with their new keys. A verifier that has only the pin reaches those
    // keys through the chain of bundles.
    let quorum = session
        .request(&"quorum".parse()?)
        .signatures(3)
        .send()
        .await?;
    let mut trust = Trust::new(pin);
    trust.adopt(&client.bundles(0).await?.0)?;
    let verifier = Verifier::pinned(trust).with_signatures(3);
    verifier.verify(&quorum.certificate(), unix_ms())?;
    all_keys_of_a_node_are_retired(&cluster, &client).await?;
    cluster.unharmed()
}

/// Returns the reason why a node is not ready. Its status and its gRPC health must agree with
/// `/readyz`.
async fn not_ready(client: &JsonClient) -> Result<String> {
    let mut health = HealthClient::new(caller::channel(client.url())?);
    let health = health.check(HealthCheckRequest::default()).await?;
    ensure!(health.into_inner().status() != ServingStatus::Serving);
    ensure!(!client.cluster().await?["not_ready"].is_null());
    let ready = client.get("/readyz", &[]).await?;
    Ok(ready.reason().context("it is ready")?.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn grants_resume_once_one_node_can_sign_and_only_that_node_is_ready() -> Result<()> {
    let mut cluster = Cluster::init()?;
    for id in cluster.ids() {
        let folder = cluster.folder(id);
        fs::rename(folder.join("keys"), folder.join("aside"))?;
        cluster.start_node(id)?;
    }
    for client in cluster.clients() {
        let open = async || client.open("agent", "10m").await;
        let session = wait::until("a session is open", open).await?;
        let client = client.without_retries();
        eventually!(client.acquire("scope", &session, 1).await?.reason() == Some("NO_QUORUM"));
        eventually!(not_ready(&client).await? == "NO_QUORUM");
    }
    cluster.kill(1)?;
    // The node may have made a new key by now.
    let keys = cluster.folder(1).join("keys");
    if keys.exists() {
        fs::remove_dir_all(&keys)?;
    }
    fs::rename(cluster.folder(1).join("aside"), keys)?;
    cluster.start_node(1)?;
    cluster.ready(1).await?;
    // The others forward acquires, but stay unready, so that nothing stops the only signer.
    for id in [2, 3] {
        eventually!(cluster.client(id)?.cluster().await?["not_ready"] == AWAITS_SIGNING_KEY);
    }
    for client in cluster.clients() {
        JsonGrant::acquire(&client, client.url()).await?;
    }
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_lost_key_is_no_signer_while_its_node_cannot_store_another() -> Result<()> {
    let mut cluster = Cluster::init()?;
    for id in [2, 3] {
        // As on a volume that was not mounted, the keys are gone, and no new key can be stored.
        let keys = cluster.folder(id).join("keys");
        fs::remove_dir_all(&keys)?;
        std::os::unix::fs::symlink("unmounted/keys", keys)?;
    }
    for id in cluster.ids() {
        cluster.start_node(id)?;
    }
    cluster.ready(1).await?;
    for id in [2, 3] {
        eventually!(cluster.client(id)?.cluster().await?["not_ready"] == AWAITS_SIGNING_KEY);
    }
    until_key_findings(&cluster, &["keys_unwritable"; 2]).await?;
    the_only_signer_is_kept(&mut cluster).await
}

/// Checks that node 1 can neither lose its key nor be removed, and that it still signs.
async fn the_only_signer_is_kept(cluster: &mut Cluster) -> Result<()> {
    let retired = cluster.epochctl(&["key", "retire", "--node", "1"]).await?;
    retired.exits(1, &["no node could sign"])?;
    let removed = cluster.epochctl(&["member", "remove", "1"]).await?;
    removed.exits(6, &["no node could sign"])?;
    let client = cluster.library_client()?;
    assert_eq!(keys(&client, "signing").await?.len(), 1);
    JsonGrant::acquire(cluster.client(1)?, "scope").await?;
    cluster.unharmed()
}

/// Waits until every node's findings about keys have exactly the `expected` kinds.
async fn until_key_findings(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    for node in cluster.clients() {
        wait::until("the status has the findings", async || {
            let status = node.cluster().await?;
            let findings = array(&status["health"], "findings")?.iter();
            let kinds = findings.filter_map(|finding| finding["kind"].as_str());
            let of_keys: Vec<_> = kinds.filter(|kind| kind.starts_with("key")).collect();
            ensure!(of_keys == expected, "{status}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_leader_that_cannot_erase_its_key_drops_it_and_is_reported_until_it_has_another()
-> Result<()> {
    let mut cluster = Cluster::start().await?;
    let leader = cluster.leader().await?;
    let folder = cluster.folder(leader).join("keys");
    // Put a file in the folder's place, because file permissions would not stop root.
    fs::remove_dir_all(&folder)?;
    fs::write(&folder, "")?;
    let retire = ["key", "retire", "--node", &leader.to_string()];
    cluster.epochctl_ok(&retire).await?;
    until_key_findings(&cluster, &["keys_unwritable"]).await?;
    fs::remove_file(&folder)?;
    until_key_findings(&cluster, &["key_missing"]).await?;
    add_offered_key(&cluster, leader).await?;
    until_key_findings(&cluster, &[]).await?;
    cluster.unharmed()
}

/// Uses the root key to add a node's unendorsed key to the bundle.
async fn add_offered_key(cluster: &Cluster, node: u64) -> Result<()> {
    let client = cluster.library_client()?;
    let offered = wait::until("the node offers a key", async || {
        let mut keys = client
            .keys(v1::KeysRequest::default())
            .await?
            .keys
            .into_iter();
        keys.find(|key| key.node == node && key.state == "unendorsed")
            .context("no offer")
    });
    let added = format!("{node}={}", offered.await?.x);
    let [chain, root] =
        ["chain.json", "root-key.json"].map(|name| cluster.path().join(name).display().to_string());
    fs::write(&chain, cluster.epochctl(&["key", "bundle"]).await?.stdout)?;
    let sign = ["key", "sign", &chain, "--root", &root, "--add", &added];
    let next = cluster.epochctl(&sign).await?.stdout;
    cluster.epochctl_ok(&["key", "submit", next.trim()]).await?;
    // Wait until all nodes have the bundle, because the next chain may come from any node.
    cluster.agreed().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_lost_key_is_no_signer_while_its_successor_ages() -> Result<()> {
    let mut cluster = Cluster::init()?;
    for id in [2, 3] {
        fs::remove_dir_all(cluster.folder(id).join("keys"))?;
    }
    for id in cluster.ids() {
        cluster.start_node(id)?;
    }
    // Only the sole signer becomes ready.
    cluster.ready(1).await?;
    until_key_findings(&cluster, &["key_missing"; 2]).await?;
    for id in [2, 3] {
        add_offered_key(&cluster, id).await?;
    }
    let client = cluster.library_client()?;
    assert_eq!(keys(&client, "aging").await?.len(), 2);
    the_only_signer_is_kept(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn two_retirements_at_once_do_not_count_on_the_lost_key_of_a_stopped_node() -> Result<()> {
    let mut cluster = Cluster::init()?;
    fs::remove_dir_all(cluster.folder(3).join("keys"))?;
    cluster.start_all().await?;
    add_offered_key(&cluster, 3).await?;
    let client = cluster.library_client()?;
    let real = keys(&client, "signing").await?;
    for node in [1, 2] {
        client.rotate_keys(v1::RotateRequest { node }).await?;
    }
    eventually!(keys(&client, "aging").await?.len() == 3);
    // Restart nodes 1 and 2, so that they forget what node 3 has reported.
    cluster.kill_all()?;
    for id in [1, 2] {
        cluster.start_node(id)?;
    }
    for id in [1, 2] {
        let reported = async || cluster.client(id)?.cluster().await;
        eventually!(
            array(&reported().await?, "nodes")?
                .iter()
                .filter(|node| node["state"] == "up" && node["cannot_sign"] == false)
                .count()
                == 2
        );
    }
    let leader = cluster.leader_client().await?;
    let retire = |kid: &KeyId| {
        client.retire_key(v1::RetireRequest {
            kid: kid.to_string(),
        })
    };
    let results = futures::future::join_all(real.iter().map(retire)).await;
    assert_eq!(
        (results.len(), results.iter().flatten().count()),
        (2, 1),
        "{results:?}"
    );
    JsonGrant::acquire(&leader, "scope").await?;
    cluster.unharmed()
}
