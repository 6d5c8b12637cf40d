//! This file tests that sending calls in a batch stream allows only what the same calls would allow
//! on their own.

use anyhow::{Result, ensure};
use epoch_client::{Client, Options, Token};
use epoch_tests::{raw_batch, scale};
use futures::future::try_join_all;
use serde_json::json;

use super::{Tenants, token};
use crate::batches::{BATCHED, acquire, waiting};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn each_batched_call_has_its_own_permission_check_and_counts_against_the_rate() -> Result<()>
{
    let mut tenants = Tenants::start(1).await?;
    let (neighbour, secret) = (tenants.client(1, "neighbour")?, token("neighbour"));
    let session = neighbour.open("neighbour/1", "1h").await?;
    let [own, held, free] = ["b/own", "a/held", "a/free"].map(|it| acquire(it, &session, 1));
    let calls = [own, held.clone(), waiting(held), waiting(free)].map(|it| raw_batch::call(&it));
    let answers = raw_batch::send(neighbour.url(), Some(&secret), &calls).await?;
    assert_eq!(
        answers,
        ["Ok", "PERMISSION_DENIED", "UNIMPLEMENTED", "UNIMPLEMENTED"]
    );
    for stranger in [None, Some("wrong")] {
        ensure!(
            raw_batch::send(neighbour.url(), stranger, &calls)
                .await
                .is_err()
        );
    }

    let limits = json!({"principal": "neighbour", "limits": {"requests_per_second": 1}});
    tenants
        .client(1, "ops")?
        .post("/v1/limits", &limits)
        .await?
        .ok()?;
    let mut answers =
        raw_batch::send(neighbour.url(), Some(&secret), &vec![calls[0].clone(); 100]).await?;
    answers.sort();
    answers.dedup();
    assert_eq!(answers, ["Ok", "RATE_LIMITED"]);
    let wait = raw_batch::call(&waiting(acquire("b/free", &session, 2)));
    let answers = raw_batch::send(neighbour.url(), Some(&secret), &[wait]).await?;
    assert_eq!(
        answers,
        ["UNIMPLEMENTED"],
        "it counts only when it comes alone"
    );
    tenants.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_busy_clients_next_call_has_the_token_that_replaced_its_file() -> Result<()> {
    let mut tenants = Tenants::start(1).await?;
    let file = tenants.cluster.path().join("replaced.token");
    std::fs::write(&file, token("owner"))?;
    let options = Options {
        token: Some(Token::from_file(&file)?),
        ..Options::default()
    };
    let client = Client::connect([tenants.cluster.endpoints().parse()?], options)?;
    for principal in ["owner", "neighbour", "colleague"] {
        std::fs::write(&file, token(principal))?;
        try_join_all((0..20).map(|_| scale::open(&client, principal))).await?;
    }
    ensure!(tenants.cluster.metric(1, BATCHED).await? > 40);
    tenants.cluster.unharmed()
}
