//! TLS: which certificates each listener accepts, and how they are replaced.

mod distrust;
mod joining;
mod renewal;

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, text};
use epoch_tests::command_line::{epochd, run};
use epoch_tests::json_client::JsonClient;
use epoch_tests::shell::Shell;
use epoch_tests::tls::{connect_plaintext, connect_tls};
use epoch_tests::wait;

/// A node's client listener, as `host:port` and as a port.
fn client_address(cluster: &Cluster, id: u64) -> Result<(String, u16)> {
    let (_, port) = cluster
        .client(id)?
        .url()
        .rsplit_once(':')
        .context("no port")?;
    Ok((format!("127.0.0.1:{port}"), port.parse()?))
}

async fn until_logged(cluster: &Cluster, id: u64, text: &str) -> Result<()> {
    wait::until(&format!("node {id} logs {text:?}"), async || {
        ensure!(cluster.raw_log(id)?.contains(text), "it has not");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn clients_call_a_follower_over_tls_and_their_mistakes_are_named() -> Result<()> {
    let mut shell = Shell::start(Cluster::init_with_certificates()?).await?;
    let cluster = &shell.cluster;
    let follower = cluster.all_but(cluster.leader().await?)[0];
    let (address, port) = client_address(cluster, follower)?;
    // A load balancer's TCP checks must not count as failed handshakes.
    for _ in 0..20 {
        std::net::TcpStream::connect(&address)?;
    }
    // With a CA, an endpoint without a scheme means TLS.
    let flags = format!("--endpoints {address} --ca client-ca.pem");
    let session = shell
        .json(format!("{flags} session open --holder a --ttl 1m"))
        .await?;
    let grant = cluster
        .client(follower)?
        .acquire("a", text(&session, "session_id")?, 1);
    let (grant, pin) = (grant.await?.ok()?, cluster.pin()?);
    shell
        .json(format!(
            "{flags} verify {} --pin {pin}",
            text(&grant, "certificate")?
        ))
        .await?;

    shell
        .json(format!(
            "{flags} --cert operator.pem --key operator-key.pem status"
        ))
        .await?;
    let read = |name| fs::read(cluster.path().join(name));
    let identity = [read("operator.pem")?, read("operator-key.pem")?].concat();
    let client = JsonClient::over_tls(&address, &read("client-ca.pem")?, Some(&identity))?;
    assert_eq!(client.cluster().await?["node"], follower);
    // The admin listener has the same certificate.
    let failed = cluster.metric(follower, "epochd_tls_handshakes_failed_total");
    assert!(failed.await? < 20);

    // One case uses 0.0.0.0 in place of a remote address: it does not count as loopback, but leads
    // to this node and no other host.
    fs::write(cluster.path().join("token"), "s3cret")?;
    for (flags, code, advice) in [
        (format!("https://{address}"), 6, "CA"),
        (format!("http://{address}"), 6, ""),
        (format!("http://{address} --ca client-ca.pem"), 2, ""),
        (format!("0.0.0.0:{port} --token-file token"), 2, "plaintext"),
    ] {
        let output = shell
            .run(format!("status --deadline 2s --endpoints {flags}"))
            .await?;
        output.exits(code, &[advice])?;
        ensure!(!output.stderr.contains("s3cret"), "{output:?}");
    }
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_peer_listener_accepts_only_nodes_and_the_client_listener_no_node() -> Result<()> {
    let cluster = Cluster::init_with_certificates()?;
    let file = |name: &str| cluster.path().join(name);
    // Each listener trusts the CA of the certificate that it must refuse, so only the certificate's
    // name can cause the refusal.
    let init = "init --out stranger --peer-ca-cert peer-ca.pem --peer-ca-key peer-ca-key.pem";
    run(epochd(init.split(' '))?.current_dir(cluster.path()))
        .await?
        .exits(0, &[])?;
    let both_cas = [
        fs::read(file("client-ca.pem"))?,
        fs::read(file("peer-ca.pem"))?,
    ];
    fs::write(file("node1/tls/client-ca.pem"), both_cas.concat())?;
    let [node, stranger, operator] =
        ["node2/tls/peer", "stranger/node2/tls/peer", "operator"].map(|name| Some(file(name)));
    let mut cluster = cluster.started().await?;

    let (peers, (_, clients)) = (cluster.peer_port(), client_address(&cluster, 1)?);
    for (port, identity, is_accepted) in [
        (peers, &node, true),
        (peers, &stranger, false),
        (peers, &operator, false),
        (peers, &None, false),
        (clients, &node, false),
        (clients, &operator, true),
        (clients, &None, true),
    ] {
        let result = connect_tls(port, identity.as_deref()).await;
        assert_eq!(
            result.is_ok(),
            is_accepted,
            "{identity:?} at {port}: {result:?}"
        );
        ensure!(
            connect_plaintext(port).await.is_err(),
            "plaintext at {port}"
        );
    }
    until_logged(&cluster, 1, "of another cluster").await?;
    until_logged(&cluster, 1, "nodes are no clients").await?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn new_certificates_are_used_without_a_restart_and_broken_ones_are_not() -> Result<()> {
    let mut cluster = Cluster::init_with_certificates()?.started().await?;
    let mut other = Cluster::init_with_certificates()?;
    let (address, _) = client_address(&cluster, 1)?;
    let (old, new) = (fs::read(cluster.client_ca())?, fs::read(other.client_ca())?);
    // Use a new client each time, because an open connection keeps its certificate.
    let connect = async |ca: &[u8]| {
        let client = JsonClient::over_tls(&address, ca, None)?;
        client.get("/livez", &[]).await?.ok_text()
    };
    ensure!(connect(&old).await.is_ok() && connect(&new).await.is_err());
    let [to, from] = [&cluster, &other].map(|cluster| cluster.folder(1).join("tls"));
    for file in ["server-key.pem", "server.pem"] {
        fs::copy(from.join(file), to.join(file))?;
    }
    wait::until("the new certificate is used", async || connect(&new).await).await?;
    ensure!(connect(&old).await.is_err(), "the old one is still used");

    for (file, id) in [("server.pem", 1), ("peer.pem", 2)] {
        fs::write(cluster.folder(id).join("tls").join(file), "broken")?;
        cluster.hang_up(id)?;
        until_logged(&cluster, id, "the old ones stay in use").await?;
    }
    connect(&new).await?;
    cluster.unharmed().and(other.unharmed())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_node_needs_its_own_peer_certificate_to_start() -> Result<()> {
    let mut cluster = Cluster::init()?;
    let [two, three] = [2, 3].map(|id| cluster.folder(id).join("tls"));
    for file in ["peer.pem", "peer-key.pem"] {
        fs::copy(three.join(file), two.join(file))?;
    }
    fs::remove_dir_all(&three)?;
    for (id, why) in [
        (2, "of node 3, and not of node 2"),
        (3, "peer.pem is missing"),
    ] {
        cluster.start_node(id)?;
        let ended = cluster.exited(id).await?;
        assert_eq!(ended.code(), Some(1));
        until_logged(&cluster, id, why).await?;
    }
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn plaintext_is_served_to_other_hosts_only_when_allowed() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?;
    let everywhere = format!("0.0.0.0:{}", client_address(&cluster, 1)?.1);
    cluster.set_environment(1, "EPOCHD_CLIENT_LISTEN", everywhere)?;
    cluster.start_node(1)?;
    let ended = cluster.exited(1).await?;
    assert_eq!(ended.code(), Some(2));
    until_logged(&cluster, 1, "--allow-plaintext").await?;
    cluster.set_environment(1, "EPOCHD_ALLOW_PLAINTEXT", "true")?;
    cluster.start_node(1)?;
    cluster.ready(1).await?;
    until_logged(&cluster, 1, "serving in plaintext").await?;
    cluster.unharmed()
}
