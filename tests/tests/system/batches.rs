//! A busy client's calls on one stream.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_client::{Client, Options};
use epoch_proto::v1::{self, BatchedCall};
use epoch_tests::cluster::{Cluster, number, text};
use epoch_tests::{eventually, raw_batch, scale, wait, waiter};
use epochctl_drill::launcher::proxy::{Pass, Proxies};
use futures::future::try_join_all;

pub(crate) const BATCHED: &str = "epochd_batched_calls_total";
const GRANTS: &str = "epochd_grants_total";
const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) fn acquire(scope: &str, session: &str, request_id: u64) -> v1::AcquireRequest {
    v1::AcquireRequest {
        scope: scope.to_owned(),
        session_id: session.to_owned(),
        request_id,
        ..Default::default()
    }
}

pub(crate) fn waiting(request: v1::AcquireRequest) -> v1::AcquireRequest {
    let wait = HOUR.try_into().ok();
    v1::AcquireRequest { wait, ..request }
}

/// Acquires `count` scopes at once, and returns their epochs.
pub(crate) async fn burst(
    client: &Client,
    session: &str,
    prefix: &str,
    count: u64,
) -> Result<BTreeMap<String, u64>> {
    let calls = (1..=count).map(async |id| {
        let scope = format!("{prefix}{id}");
        let grant = client.acquire(acquire(&scope, session, id)).await?;
        ensure!(grant.scope == scope, "{scope} got another call's answer");
        Ok((scope, grant.epoch))
    });
    Ok(try_join_all(calls)
        .await?
        .into_iter()
        .collect::<BTreeMap<_, _>>())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_stream_that_breaks_with_1000_calls_in_flight_loses_and_doubles_none() -> Result<()> {
    const CALLS: u64 = 1_010;
    let mut cluster = Cluster::init()?;
    let proxies = Proxies::install(&mut cluster)?;
    cluster.start_all().await?;
    for (prefix, kills_leader) in [("cut/", false), ("killed/", true)] {
        let [leader, follower, _] = cluster.roles().await?;
        // These time-outs are so long that the client retries only when its stream breaks.
        let options = Options {
            deadline: wait::BOUND,
            attempt_timeout: HOUR,
            ping_timeout: HOUR,
            ..Options::default()
        };
        let endpoints = [
            proxies.address(leader)?.parse()?,
            proxies.address(follower)?.parse()?,
        ];
        let client = Client::connect(endpoints, options)?;
        let session = scale::open(&client, "host").await?;
        cluster.agreed().await?;
        let batched = cluster.metric(leader, BATCHED).await?;
        let granted = cluster.metric(follower, GRANTS).await?;
        proxies.pass(Pass::Requests);
        let breaking = async {
            eventually!(cluster.metric(leader, BATCHED).await? >= batched + 1_000);
            eventually!(cluster.metric(follower, GRANTS).await? > granted + 10);
            if kills_leader {
                cluster.kill(leader)?;
            }
            proxies.cut();
            proxies.pass(Pass::All);
            Ok(())
        };
        let (answered, ()) = tokio::try_join!(burst(&client, &session, prefix, CALLS), breaking)?;
        let held = cluster.client(follower)?.scopes(prefix, 1_000).await?;
        let held = held
            .iter()
            .map(|it| Ok((text(it, "scope")?.to_owned(), number(it, "epoch")?)));
        assert_eq!(held.collect::<Result<BTreeMap<_, _>>>()?, answered);
        eventually!(cluster.metric(follower, GRANTS).await? == granted + CALLS);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn calls_that_queue_hold_up_no_other_and_are_each_served() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let client = scale::client(&cluster.endpoints())?;
    let sessions = try_join_all((0..21).map(|_| scale::open(&client, "host"))).await?;
    let (finish, finished) = tokio::sync::watch::channel(false);
    // The scope is still free when the acquires arrive. So some of the acquires learn only after
    // their log entry is committed that they must wait.
    let waiters = sessions[1..].iter().map(async |session| {
        let grant = client.acquire(waiting(acquire("one", session, 1))).await?;
        finished.clone().wait_for(|it| *it).await?;
        scale::release(&client, "one", session, grant.epoch).await
    });
    let others = async {
        eventually!(waiter::queue(cluster.client(1)?, "one").await?.len() == 19);
        burst(&client, &sessions[0], "other/", 100).await?;
        Ok(finish.send(true)?)
    };
    tokio::try_join!(try_join_all(waiters), others)?;
    assert_eq!(cluster.metric(1, GRANTS).await?, 120);
    ensure!(cluster.metric(1, BATCHED).await? > 100);
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn each_call_of_a_message_has_its_own_answer_and_deadline() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let [leader, one, other] = cluster.roles().await?;
    let direct = cluster.client(leader)?.clone();
    let (session, rival) = (
        direct.open("host", "1h").await?,
        direct.open("rival", "1h").await?,
    );
    direct.acquire("held", &rival, 1).await?.ok()?;
    let free = raw_batch::call(&acquire("free", &session, 1));
    let (calls, expected): (Vec<_>, Vec<_>) = [
        (raw_batch::call(&acquire("held", &session, 2)), "SCOPE_HELD"),
        (
            raw_batch::call(&waiting(acquire("held", &session, 3))),
            "UNIMPLEMENTED",
        ),
        (
            raw_batch::call(&acquire("", &session, 4)),
            "INVALID_ARGUMENT",
        ),
        (
            BatchedCall {
                request: vec![0xff],
                ..free.clone()
            },
            "INVALID_ARGUMENT",
        ),
        (
            BatchedCall {
                method: "EpochService.Revoke".to_owned(),
                ..free.clone()
            },
            "UNIMPLEMENTED",
        ),
        (free.clone(), "Ok"),
    ]
    .into_iter()
    .unzip();
    for node in [leader, one] {
        assert_eq!(
            raw_batch::send(cluster.client(node)?.url(), None, &calls).await?,
            expected
        );
    }
    ensure!(waiter::queue(&direct, "held").await?.is_empty());

    let too_many = raw_batch::send(direct.url(), None, &vec![BatchedCall::default(); 2_049]).await;
    ensure!(too_many.is_err_and(|it| it.to_string().contains("at most 2048 calls")));

    // Put 300 calls first, which is more than the node runs at once, so the call with the 1 ms
    // time-out has to wait.
    let mut calls = vec![free.clone(); 300];
    calls.extend([
        BatchedCall {
            timeout_ms: 1,
            ..free.clone()
        },
        free,
    ]);
    let answers = raw_batch::send(cluster.client(other)?.url(), None, &calls).await?;
    assert_eq!(answers[299..], ["Ok", "DeadlineExceeded", "Ok"]);
    cluster.unharmed()
}
