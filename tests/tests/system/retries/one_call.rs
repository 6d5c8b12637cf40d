//! This file tests an `Open` call that also acquires a scope. The call is retried after a lost
//! answer, or a copy of it arrives late.

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, number, text};
use epoch_tests::json_client::JsonClient;
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::raw_watch::RawWatch;
use epoch_tests::wait;
use serde_json::{Value, json};

use super::{SCOPE, check_one_epoch};

const SESSIONS: &str = "/v1/sessions";

fn open_and_acquire(holder: &str, number: u64) -> Value {
    let first_sent_ms = epoch_os::clock::unix_ms();
    json!({
        "holder": holder,
        "ttl": "10m",
        "open_id": format!("018f4d1c-0000-7000-8000-{number:012}"),
        "acquire": {"scope": SCOPE, "request_id": 1, "first_sent_ms": first_sent_ms},
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_lost_answer_yields_one_session_and_one_epoch_and_a_late_copy_none() -> Result<()> {
    let mut cluster = Cluster::init()?;
    let proxies = Proxies::install(&mut cluster)?;
    cluster.start_all().await?;
    let direct = cluster.leader_client().await?;
    for id in cluster.ids() {
        let watch = RawWatch::of(&cluster, SCOPE).await?;
        let holder = format!("through-{id}");
        let request = open_and_acquire(&holder, id);
        let proxied = JsonClient::new(proxies.address(id)?)?;
        proxies.pass(Pass::Requests);
        let cut = async {
            let granted = async || number(&direct.scope(SCOPE).await?, "epoch");
            let epoch = wait::until("the scope is granted", granted).await;
            proxies.cut();
            epoch
        };
        let (answer, epoch) = tokio::join!(proxied.post(SESSIONS, &request), cut);
        ensure!(answer.is_err(), "the answer was not lost");
        let epoch = epoch?;
        let mut session = String::new();
        for node in cluster.clients() {
            let opened = node.post(SESSIONS, &request).await?.ok()?;
            assert_eq!(opened["grant"]["epoch"], epoch);
            text(&opened, "session_id")?.clone_into(&mut session);
        }
        let listed = direct.get(SESSIONS, &[("holder", &holder)]).await?.ok()?;
        assert_eq!(listed["sessions"].as_array().map(Vec::len), Some(1));
        check_one_epoch(&cluster, watch, &session, epoch).await?;

        let path = format!("{SESSIONS}/{session}");
        direct.raw("DELETE", &path, String::new()).await?.ok()?;
        let late = direct.post(SESSIONS, &request).await?.ok()?;
        assert_eq!(late["grant"], Value::Null);
        assert_eq!(direct.scope(SCOPE).await?["held"], false);
    }
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_malformed_acquire_opens_nothing() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let client = cluster.leader_client().await?;
    for (field, value) in [
        ("scope", json!("")),
        ("request_id", json!(0)),
        ("first_sent_ms", json!(0)),
        ("signatures", json!(2)),
    ] {
        let mut request = open_and_acquire("worker", 1);
        request["acquire"][field] = value;
        let answer = client.post(SESSIONS, &request).await?;
        answer.is_problem(400, "INVALID_ARGUMENT")?;
        ensure!(answer.text.contains(field), "{}", answer.text);
    }
    assert_eq!(
        client.get(SESSIONS, &[]).await?.ok()?["sessions"],
        json!([])
    );
    cluster.unharmed()
}
