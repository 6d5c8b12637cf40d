//! This file tests leases, watches and waits through rotations, outages and floods.

use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_client::{Client, Endpoint, Grant, Options, Reason, Token, Watched};
use epoch_tests::caller::channel;
use epoch_tests::command_line::{epochctl, run};
use epoch_tests::keepalive_stream::RawKeepalives;
use epoch_tests::setting::setting;
use epoch_tests::{clock, eventually, wait};
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::json;

use super::issuer::DISCOVERY;
use super::signer::unsigned;
use super::{IdentityRig, JwtSigner, now_s, says};

const TTL: Duration = Duration::from_secs(6);

impl IdentityRig {
    /// A client that reads the token file.
    fn worker(&self, token: &str) -> Result<Client> {
        let token = Some(Token::from_file(self.store(token)?)?);
        let options = Options {
            token,
            ..Options::default()
        };
        let endpoints: Result<Vec<Endpoint>, _> = self
            .cluster
            .endpoints()
            .split(',')
            .map(str::parse)
            .collect();
        Ok(Client::connect(endpoints?, options)?)
    }

    async fn waits(&self) -> Result<u64> {
        self.cluster.metric(1, "epochd_waits").await
    }
}

async fn hold(client: Client, ttl: Duration) -> Result<Grant> {
    let session = client.open_session(&"worker".parse()?, ttl).await?;
    Ok(session
        .request(&"held".parse()?)
        .wait(wait::BOUND)
        .send()
        .await?)
}

/// Waits for a renewal that was sent after this call.
async fn renewed(grant: &Grant) -> Result<()> {
    let (session, begun) = (grant.session(), clock::boot());
    eventually!(grant.is_lost() || session.left() + clock::since(begun) > session.ttl());
    ensure!(!grant.is_lost(), "{:?}", grant.loss());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_lease_a_watch_a_wait_and_a_run_outlive_their_token_and_its_key() -> Result<()> {
    let mut rig = IdentityRig::start(3, &[]).await?;
    let first = rig.token(json!({"exp": now_s() + 8}))?;
    let client = rig.worker(&first)?;
    let grant = hold(client.clone(), TTL).await?;
    let mut watch = client.watch(Watched::Scope("held".parse()?), None).await?;
    let watching = tokio::spawn(async move { watch.next().await });
    let waiting = tokio::spawn(hold(client.clone(), TTL));
    let line = "--token-file token run job --holder worker --ttl 6s -- sh -c";
    let mut command = epochctl(&rig.cluster.endpoints(), line.split(' '))?;
    command
        .arg("touch job; while [ -e job ]; do sleep 0.1; done")
        .current_dir(rig.cluster.path());
    let running = tokio::spawn(async move { run(&mut command).await });
    let job = rig.cluster.path().join("job");
    eventually!(job.exists() && rig.waits().await? == 1);

    rig.store(&rig.token(json!({}))?)?;
    eventually!(rig.whoami(&first).await?.text.contains("expired"));
    renewed(&grant).await?;

    rig.key = JwtSigner::new("RS256", "second")?;
    rig.issuer.publish(&[&rig.key]);
    rig.store(&rig.token(json!({}))?)?;
    grant.certify().await?;
    let is_kept = tokio::time::timeout(TTL, grant.lost()).await.is_err();
    ensure!(is_kept, "{:?}", grant.loss());

    grant.release().await?;
    assert!(waiting.await??.epoch() > grant.epoch());
    wait::bounded("the watch sees the release", watching).await???;
    std::fs::remove_file(job)?;
    running.await??.exits(0, &[])?;
    rig.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_key_that_is_replaced_under_its_id_fails_no_call() -> Result<()> {
    let second = JwtSigner::new("ES256", "first")?;
    let mut rig = IdentityRig::start(1, &[]).await?;
    let forged = JwtSigner::new("ES256", "first")?.sign(json!({}), &rig.claims(json!({})))?;
    // The forged token causes a fetch, which starts the cool-down between fetches.
    rig.whoami(&forged).await?;
    rig.key = second;
    rig.issuer.publish(&[&rig.key]);
    hold(rig.worker(&rig.token(json!({}))?)?, TTL).await?;
    eventually!(says(&rig.whoami(&forged).await?, 401, "signature").is_ok());
    rig.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_outage_ends_no_lease_across_a_failover_and_a_restart_of_all_nodes() -> Result<()> {
    let mut rig = IdentityRig::start(3, &[]).await?;
    let client = rig.worker(&rig.token(json!({}))?)?;
    let grant = hold(client, Duration::from_secs(30)).await?;
    rig.issuer.answer(DISCOVERY, "503 Unavailable", &json!({}));
    let leader = rig.cluster.replace_leader().await?;
    eventually!(rig.cluster.metric(leader, "epochd_issuers_failing").await? == 1);
    says(
        &rig.cluster.client(1)?.get("/v1/identity", &[]).await?,
        200,
        "it answers 503",
    )?;
    rig.issuer.hang();
    rig.cluster.kill_all()?;
    rig.store(&rig.token(json!({}))?)?;
    rig.cluster.start_all().await?;
    grant.certify().await?;
    renewed(&grant).await?;
    grant.session().close().await?;
    rig.cluster.stop_and_compare().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn removing_a_rule_stops_open_streams_and_waits() -> Result<()> {
    let mut rig = IdentityRig::start(3, &[]).await?;
    let token = rig.token(json!({}))?;
    let (client, long) = (rig.worker(&token)?, Duration::from_secs(600));
    let grant = hold(client.clone(), long).await?;
    let waiting = tokio::spawn(hold(client.clone(), long));
    let mut watch = client.watch(Watched::All, None).await?;
    let [_, follower, _] = rig.cluster.roles().await?;
    let to_follower = channel(rig.cluster.client(follower)?.url())?;
    let mut stream = RawKeepalives::open(to_follower, Some(&token)).await?;
    let session = grant.session().id().to_string();
    stream.renew(&session, false).await?;
    eventually!(rig.waits().await? == 1);

    rig.post("/v1/identity/remove", json!({"name": "pods"}))
        .await?
        .ok()?;
    rig.grant("ops", &["operate", "revoke"]).await?.ok()?;
    rig.post("/v1/revoke", json!({"scope": "held"}))
        .await?
        .ok()?;
    for refused in [
        stream.renew(&session, false).await,
        waiting.await?.map(drop),
    ] {
        assert!(refused.is_err_and(|error| error.to_string().contains("no identity rule")));
    }
    assert_eq!(
        watch.next().await.unwrap_err().reason(),
        Some(Reason::Unauthenticated)
    );
    rig.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn unknown_key_ids_cause_one_fetch_a_cool_down_and_delay_no_holder() -> Result<()> {
    let begun = clock::boot();
    let mut rig = IdentityRig::start(1, &[]).await?;
    let node = rig.cluster.client(1)?;
    let session = node
        .with_token(Some(&rig.token(json!({}))?))
        .open("worker", "10m")
        .await?;
    let key = JwtSigner::new("ES256", "second")?;
    let holder = node.with_token(Some(&key.sign(json!({}), &rig.claims(json!({})))?));
    // Count the fetches so far: the operator's, and perhaps a background fetch right after it.
    let before = rig.issuer.requests(DISCOVERY);
    let present = async |number: u32| {
        let header = json!({"alg": "RS256", "kid": number.to_string()});
        let token = unsigned(&header, &json!({"iss": rig.issuer.url})) + ".AA";
        let refused = rig.whoami(&token).await?;
        ensure!(matches!(refused.status, 401 | 429), "{}", refused.text);
        Ok(())
    };
    let count = if setting("EPOCHD_LONG", 0)? == 0 {
        1_500
    } else {
        10_000
    };
    let flood = futures::stream::iter(0..count)
        .map(present)
        .buffer_unordered(8);
    let rotation = async {
        // Wait for a fetch, so that the rotation happens at the start of a cool-down.
        eventually!(rig.issuer.requests("/keys") > before);
        rig.whoami(
            &rig.key
                .sign(json!({"kid": "awaits the fetch"}), &rig.claims(json!({})))?,
        )
        .await?;
        rig.issuer.publish(&[&key]);
        holder
            .post(&format!("/v1/sessions/{session}/keepalive"), &json!({}))
            .await?
            .ok()
    };
    tokio::try_join!(flood.try_collect::<()>(), rotation)?;
    // Subtract the fetch that the holder's keepalive has caused.
    let (fetches, took) = (
        (rig.issuer.requests(DISCOVERY) - before) as u64 - 1,
        clock::since(begun),
    );
    println!("{count} unknown key ids: {fetches} fetches in {took:.1?}");
    assert!(fetches <= took.as_secs() / 5);
    rig.cluster.unharmed()
}
