//! This file tests that each certificate of a session with a holder key names that key.

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_proto::v1::{AcquireRequest, CloseRequest, OpenRequest};
use epoch_tests::cluster::Cluster;
use epoch_tests::{scale, token_hash, wait};
use serde_json::Value;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_certificate_names_the_key_of_a_session_that_closes_in_the_same_entry() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?;
    cluster.make_bendable()?;
    cluster.slow_disk(1, 50)?;
    cluster.start_all().await?;
    let (client, key) = (cluster.library_client()?, token_hash("key"));
    let race = async || {
        let open = OpenRequest {
            holder: "bound".to_owned(),
            ttl: Some(wait::BOUND.try_into()?),
            holder_key: Some(key.clone()),
            ..OpenRequest::default()
        };
        let session_id = client.open(open).await?.session_id;
        let acquire = AcquireRequest {
            scope: "scope".to_owned(),
            session_id: session_id.clone(),
            request_id: 1,
            ..AcquireRequest::default()
        };
        // The acquire and the close wait in the queue together, while the first call's entry is
        // being flushed.
        let (_, granted, closed) = tokio::join!(
            scale::open(&client, "first"),
            client.acquire(acquire),
            client.close(CloseRequest { session_id })
        );
        ensure!(closed?.closed);
        Ok(granted?.certificate)
    };
    for _ in 0..5 {
        let certificate = wait::until("the acquire comes before the close", &race).await?;
        let claims = URL_SAFE_NO_PAD.decode(certificate.split('.').nth(1).context("no JWT")?)?;
        assert_eq!(serde_json::from_slice::<Value>(&claims)?["cnf"]["jkt"], key);
    }
    cluster.unharmed()
}
