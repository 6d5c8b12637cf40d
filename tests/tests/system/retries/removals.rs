//! This file tests that `epochctl` reports the true outcome of a change whose first answer was
//! lost.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context as _, Result};
use epoch_tests::cluster::{Cluster, text};
use epoch_tests::command_line::run_epochctl;
use epoch_tests::ports::Ports;
use epoch_tests::wait;
use tonic::Code;

use super::relay::{self, Call};

/// The public key of RFC 8037's example.
const KEYS: &str = r#"{"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "one",
    "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;

/// A gRPC proxy that makes each call twice, and passes on the second answer.
struct Repeater {
    address: String,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    calls: AtomicUsize,
    refuses_lists: AtomicBool,
}

impl Repeater {
    async fn start(node: String) -> Result<Self> {
        let shared = Arc::<Shared>::default();
        let served = Arc::clone(&shared);
        let (address, mut calls) = relay::start(node).await?;
        tokio::spawn(async move {
            while let Some(call) = calls.recv().await {
                tokio::spawn(repeat(call, Arc::clone(&served)));
            }
        });
        Ok(Self { address, shared })
    }
}

async fn repeat(mut call: Call, shared: Arc<Shared>) -> Result<()> {
    shared.calls.fetch_add(1, Ordering::Relaxed);
    if shared.refuses_lists.load(Ordering::Relaxed) && call.is("List") {
        return call.fail(Code::Unimplemented);
    }
    call.deliver().await?;
    call.pass_on().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_repeated_change_is_reported_as_done_and_a_wrong_name_is_not() -> Result<()> {
    let mut cluster = Cluster::init_single_as(&["--operator", "ops"])?.seeded_at(5)?;
    let token = cluster.path().join("operator.token");
    cluster.call_as(fs::read_to_string(&token)?.trim());
    cluster.start_all().await?;
    let keys = cluster.path().join("keys.json");
    fs::write(&keys, KEYS)?;
    let (token, keys) = (token.display().to_string(), keys.display());

    let [node, ..] = cluster.addresses(1)?;
    let proxy = Repeater::start(node).await?;
    let run = async |line: &str| {
        let before = proxy.shared.calls.load(Ordering::Relaxed);
        let words = ["--token-file", &token].into_iter().chain(line.split(' '));
        let ran = run_epochctl(&proxy.address, &words.into_iter().collect::<Vec<_>>()).await;
        assert!(
            proxy.shared.calls.load(Ordering::Relaxed) > before,
            "{line}"
        );
        ran
    };
    let says = async |line: &str, expected: &str| -> Result<()> {
        let ran = run(line).await?;
        ran.exits(0, &[])?;
        assert!(ran.stdout.starts_with(expected), "{line}: {ran:?}");
        Ok(())
    };

    says("version raise", "raised to format 6").await?;
    says("version raise", "at format 6 already").await?;
    let put = format!(
        "identity put pods --issuer https://issuer.test --audience epochd --subject pod \
         --principal app --keys {keys}"
    );
    says(&put, "added").await?;
    says(&put, "replaced").await?;
    says("permission grant app --prefix a/ --verbs read", "granted").await?;
    says("permission token add app --label one --out -", "epochd_").await?;
    for (removal, done) in [
        ("permission token remove app one", "removed"),
        ("permission revoke app --prefix a/", "revoked"),
        ("identity remove pods", "removed"),
    ] {
        says(removal, done).await?;
        let again = run(removal).await?;
        again.exits(1, &["NOT_FOUND"])?;
        assert!(!again.stderr.contains("may have"), "{again:?}");
    }

    proxy.shared.refuses_lists.store(true, Ordering::Relaxed);
    run(&put).await?.exits(0, &["may have added it"])?;
    let doubt = ["NOT_FOUND", "this command may have removed it"];
    run("identity remove pods").await?.exits(1, &doubt)?;
    proxy.shared.refuses_lists.store(false, Ordering::Relaxed);
    says(&put, "added").await?;

    // Until it is started, the new node answers at none of its addresses.
    let ports = Ports::claim()?;
    let addresses = [ports.client(), ports.peer(), ports.admin()];
    let addresses = addresses.map(|port| format!("127.0.0.1:{port}")).join(",");
    says(&format!("member add {addresses}"), "node").await?;
    says("member remove 2", "node 2 is removed").await?;
    says("member remove 2", "node 2 was no member").await?;

    run("key rotate").await?.exits(0, &[])?;
    let new_key = async || {
        let listed = run("key list -o json").await?.json()?;
        let mut keys = listed["keys"].as_array().into_iter().flatten();
        let aging = keys.find(|key| key["state"] == "aging");
        Ok(text(aging.context("no new key")?, "kid")?.to_owned())
    };
    let kid = wait::until("the new key is in the bundle", new_key).await?;
    says(&format!("key retire {kid}"), "retired").await?;
    says(&format!("key retire {kid}"), "nothing to retire").await?;
    cluster.unharmed()
}
