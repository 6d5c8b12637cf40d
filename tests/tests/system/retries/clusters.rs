//! This file tests that a client stays with the cluster that it first reached, wherever that
//! cluster's hints lead.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, Options, Reason, Scope};
use epoch_tests::cluster::Cluster;
use epoch_tests::grants::JsonGrant;
use epoch_tests::wait;
use tokio::net::{TcpSocket, TcpStream};

const HELD: &str = "held";

/// The far cluster advertises the near cluster's address, and is reached at another address, as
/// through a tunnel.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn no_call_reaches_another_cluster_or_waits_for_an_address_that_drops_packets() -> Result<()>
{
    let (mut near, mut far) = (Cluster::init_nodes(1, &[])?, Cluster::init_nodes(1, &[])?);
    let ([advertised, ..], [tunnel, ..]) = (near.addresses(1)?, far.addresses(1)?);
    let seed = far.folder(1).join("seed.json");
    fs::write(
        &seed,
        fs::read_to_string(&seed)?.replace(&tunnel, &advertised),
    )?;
    far.set_environment(1, "EPOCHD_CLIENT_LISTEN", &tunnel)?;
    tokio::try_join!(near.start_all(), far.start_all())?;
    JsonGrant::acquire(far.client(1)?, HELD).await?;

    // With these time-outs, a try at an address that drops packets would outlast the test.
    let patient = Options {
        deadline: Duration::MAX,
        attempt_timeout: Duration::MAX,
        ..Options::default()
    };
    let connect = || Client::connect([tunnel.parse()?], patient.clone()).context("no client");
    let client = connect()?;
    client.status().await?;
    client.find_leader().await;
    stays_with(&far, &client).await?;
    a_node_refuses_a_call_for_another_cluster(&near, &far).await?;

    near.unharmed()?;
    near.kill(1)?;
    let firewall = TcpSocket::new_v4()?;
    firewall.set_reuseaddr(true)?;
    firewall.bind(advertised.parse()?)?;
    // Linux drops further connections while the backlog is full.
    let _never_accepts = firewall.listen(0)?;
    let _fills_it = TcpStream::connect(&advertised).await?;
    wait::bounded("the calls end", Box::pin(stays_with(&far, &connect()?))).await??;

    // The tunnel now leads to the other cluster.
    far.unharmed()?;
    far.kill(1)?;
    near.set_environment(1, "EPOCHD_CLIENT_LISTEN", &tunnel)?;
    near.start_node(1)?;
    let refused = wait::bounded("the call ends", client.status()).await?;
    assert_eq!(refused.unwrap_err().reason(), Some(Reason::WrongCluster));
    near.unharmed()
}

/// Checks that `client` calls `cluster`. Only that cluster knows that [`HELD`] is held.
async fn stays_with(cluster: &Cluster, client: &Client) -> Result<()> {
    let (holder, scope): (_, Scope) = ("second".parse()?, HELD.parse()?);
    for _ in 0..3 {
        let session = client.open_session(&holder, wait::BOUND).await?;
        let refused = session.acquire(&scope).await.err();
        assert_eq!(refused.and_then(|it| it.reason()), Some(Reason::ScopeHeld));
        session.close().await?;
    }
    let run = [
        "run", HELD, "--holder", "second", "--ttl", "1m", "--", "echo", "ran",
    ];
    let run = cluster.epochctl(&run).await?;
    ensure!(
        run.stdout.is_empty() && run.stderr.contains("SCOPE_HELD"),
        "{run:?}"
    );
    Ok(())
}

/// This refusal protects a client behind a load balancer that chooses a node for each call.
async fn a_node_refuses_a_call_for_another_cluster(one: &Cluster, other: &Cluster) -> Result<()> {
    const HEADER: &str = "epochd-cluster";
    let http = reqwest::Client::builder().no_proxy().build()?;
    let status = |cluster: &Cluster| http.get(format!("{}/v1/cluster", cluster.endpoints()));
    let name_of = async |cluster| {
        let answer = status(cluster).send().await?;
        anyhow::Ok(
            answer
                .headers()
                .get(HEADER)
                .context("no name")?
                .to_str()?
                .to_owned(),
        )
    };
    let own = name_of(one).await?;
    let (id, _incarnation) = own.split_once('/').context("no incarnation")?;
    for (wanted, code) in [
        (format!("{id}/00000000-0000-7000-8000-000000000001"), 200),
        (format!("{id}/ffffffff-ffff-7fff-8fff-ffffffffffff"), 421),
        (name_of(other).await?, 421),
        (id.to_owned(), 400),
        (own, 200),
    ] {
        let answer = status(one).header(HEADER, &wanted).send().await?;
        let has_hint = answer.headers().contains_key("epochd-leader");
        assert_eq!(
            (answer.status().as_u16(), has_hint),
            (code, code == 200),
            "{wanted}"
        );
    }
    Ok(())
}
