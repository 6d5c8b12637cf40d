//! This file tests that `epochd join` makes a folder only if the given CA lets the node and its
//! cluster accept each other.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, text};
use epoch_tests::command_line::{ProcessOutput, epochd, run};
use epoch_tests::eventually;
use epoch_tests::shell::Shell;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

async fn join_token(cluster: &Cluster) -> Result<String> {
    let addresses = cluster.free_addresses()?.join(",");
    let added = cluster
        .epochctl(&["-o", "json", "member", "add", &addresses])
        .await?;
    Ok(text(&added.json()?, "join_token")?.to_owned())
}

/// Stores the CA in `keys`, and runs `join`. `join` must make a folder if and only if it succeeds.
async fn join(keys: &Path, token: &str, cas: &[&str], key: &str) -> Result<ProcessOutput> {
    let scratch = tempfile::tempdir()?;
    let folder = scratch.path().join("node");
    let mut command = epochd(["join", token])?;
    for (flag, file, pem) in [
        ("--peer-ca-cert", "peer-ca.pem", &*cas.concat()),
        ("--peer-ca-key", "peer-ca-key.pem", key),
    ] {
        fs::write(keys.join(file), pem)?;
        command.arg(flag).arg(keys.join(file));
    }
    let output = run(command.arg("--data-dir").arg(&folder)).await?;
    ensure!(folder.exists() == (output.code == Some(0)), "{output:?}");
    Ok(output)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_wrong_ca_is_refused_and_an_intermediate_joins_during_a_rotation() -> Result<()> {
    const UNTRUSTED: &[&str] = &["the cluster does not trust this CA"];
    let mut cluster = Shell::with_nodes(1).await?.cluster;
    let keys = &cluster.path().to_owned();
    let old = &*fs::read_to_string(keys.join("peer-ca.pem"))?;
    let old_key = &fs::read_to_string(keys.join("peer-ca-key.pem"))?;
    let root = CertifiedIssuer::self_signed(ca_params("root"), KeyPair::generate()?)?;
    let below = CertifiedIssuer::signed_by(ca_params("below"), KeyPair::generate()?, &root)?;
    let (new, new_key) = (&*root.pem(), &root.key().serialize_pem());
    let (middle, middle_key) = (&*below.pem(), &below.key().serialize_pem());

    let token = &join_token(&cluster).await?;
    join(keys, token, &[new], new_key)
        .await?
        .exits(1, UNTRUSTED)?;
    join(keys, token, &[old, new], new_key)
        .await?
        .exits(1, UNTRUSTED)?;

    fs::write(
        cluster.folder(1).join("tls/peer-ca.pem"),
        [old, new].concat(),
    )?;
    cluster.hang_up(1)?;
    let client = cluster.library_client()?;
    eventually!(client.members().await?.peer_cas == [old, new]);
    let as_json = cluster.client(1)?.get("/v1/members", &[]).await?.ok()?;
    ensure!(as_json.get("peer_cas").is_none(), "only gRPC has it");

    let token = &join_token(&cluster).await?;
    join(keys, token, &[old], old_key)
        .await?
        .exits(0, &["lacks 1 of the CAs"])?;
    join(keys, token, &[new], new_key)
        .await?
        .exits(1, &["would refuse the leader"])?;
    let renewed = ca_params("root").self_signed(root.key())?.pem();
    join(keys, token, &[old, &renewed], new_key)
        .await?
        .exits(0, &[])?;
    join(keys, token, &[old, middle], middle_key)
        .await?
        .exits(1, UNTRUSTED)?;
    join(keys, token, &[old, middle, new], middle_key)
        .await?
        .exits(0, &[])?;

    // Join a real node with the last CA, which the leader knows only by its root.
    let node = cluster.join().await?;
    cluster.start_node(node)?;
    eventually!(
        cluster
            .epochctl(&["member", "promote", &node.to_string()])
            .await?
            .code
            == Some(0)
    );
    cluster.unharmed()
}
