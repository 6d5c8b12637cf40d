//! A Rust writer tells the guard of retired keys, as the manual's example does.

use anyhow::{Context as _, Result, ensure};
use epoch_guard::postgres::{BundleCourier, PostgresGuard};
use epoch_proto::v1;
use epoch_tests::cluster::Cluster;
use epoch_tests::eventually;
use epoch_tests::grants::JsonGrant;
use epoch_tests::postgres::Postgres;
use sqlx::{Connection as _, PgConnection};

use super::example::deliver_bundles;

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_courier_updates_a_guard_that_is_several_bundles_behind() -> Result<()> {
    let (mut cluster, postgres) = tokio::try_join!(Cluster::start(), Postgres::start())?;
    let chain = cluster.epochctl_ok(&["key", "bundle"]).await?;
    let pin = cluster.pin()?.to_string();
    // Version 21 is the guard of the last release.
    postgres.guarded_database_at(21, "db", &pin, &chain).await?;
    let stolen = JsonGrant::acquire(&cluster.leader_client().await?, "a").await?;
    let client = cluster.library_client()?;
    let keys = async || anyhow::Ok(client.keys(v1::KeysRequest::default()).await?.keys);
    let leader = cluster.leader().await?;
    let signer = keys().await?.into_iter().find(|key| key.node == leader);
    let retired = signer.context("the leader has no key")?.kid;
    let rotate = ["key", "rotate", "--node", &leader.to_string()];
    cluster.epochctl_ok(&rotate).await?;
    eventually!(keys().await?.iter().any(|key| key.state == "aging"));
    let retire = ["key", "retire", "--", &retired];
    cluster.epochctl_ok(&retire).await?;
    eventually!(keys().await?.iter().all(|key| key.kid != retired));

    let mut db = PgConnection::connect(&postgres.url("app", "db")).await?;
    let (guard, courier) = (PostgresGuard::default(), BundleCourier::default());
    let advance = format!("SELECT epoch_guard.advance('{}', 'a')", stolen.certificate);
    let is_refused = async || {
        let output = postgres.psql("db", &advance).await?;
        anyhow::Ok(output.stderr.contains("CERTIFICATE_INVALID"))
    };
    ensure!(!is_refused().await?);
    deliver_bundles(&client, &courier, &mut db).await;
    let chain = client.trust_chain().await;
    ensure!(is_refused().await? && !courier.is_due(&chain.bundles, &chain.statements));

    // The guard refuses an older chain, and the courier reports that once.
    let (older, late) = (&chain.bundles[..1], BundleCourier::new(guard));
    let refusal = late.deliver(&mut db, older, &[]).await;
    ensure!(refusal.is_some_and(|error| error.to_string().contains("older")));
    ensure!(late.deliver(&mut db, older, &[]).await.is_none());
    cluster.unharmed()
}
