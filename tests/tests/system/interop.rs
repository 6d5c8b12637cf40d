//! Stock libraries of other languages, and `epochctl verify`, accept the cluster's certificates and
//! refuse forgeries. `epoch-core`'s tests have every way in which a certificate can be malformed.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use epoch_core::{HolderKey, SigningKey};
use epoch_tests::binaries::installed;
use epoch_tests::cluster::{Cluster, text};
use epoch_tests::command_line::run;
use epoch_tests::shell::Shell;
use epoch_tests::{clock, load};
use serde_json::{Value, json};
use tokio::process::Command;

pub(crate) const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/interop");

pub(crate) fn python(script: &str) -> Result<Command> {
    let mut python = Command::new(installed("python/venv/bin/python")?);
    python.args(["-B", script]).env("no_proxy", "127.0.0.1");
    Ok(python)
}

/// Acquires a scope with these flags, and returns the certificate.
async fn certificate(shell: &Shell, session: &str, flags: &str) -> Result<String> {
    let grant = shell.json(format!("acquire {flags} --session {session}"));
    Ok(text(&grant.await?, "certificate")?.to_owned())
}

/// Returns the forgeries that an outsider can build from a genuine certificate and the cluster's
/// public keys.
async fn forgeries(shell: &Shell, genuine: &str) -> Result<Vec<String>> {
    let (signed, signature) = genuine.rsplit_once('.').context("no signature")?;
    let (header, payload) = signed.split_once('.').context("no payload")?;
    let decode = |part| anyhow::Ok(serde_json::from_slice::<Value>(&BASE64.decode(part)?)?);
    let changed = |part, name: &str, value: &str| {
        let mut object = decode(part)?;
        object[name] = json!(value);
        anyhow::Ok(BASE64.encode(object.to_string()))
    };
    let jwks = shell
        .http()?
        .get("/.well-known/jwks.json", &[])
        .await?
        .ok()?;
    let (kid, mut keys) = (
        &decode(header)?["kid"],
        jwks["keys"].as_array().into_iter().flatten(),
    );
    let public_key = keys.find(|key| key["kid"] == *kid).context("no such key")?;
    let secret = hmac::Key::new(hmac::HMAC_SHA256, &BASE64.decode(text(public_key, "x")?)?);
    let hs256 = format!("{}.{payload}", changed(header, "alg", "HS256")?);
    let by_outsider = SigningKey::from_seed(&[1; 32])?.sign_bytes(signed.as_bytes());
    Ok(vec![
        format!("{header}.{}.{signature}", changed(payload, "sub", "thief")?),
        format!("{signed}."),
        format!("{signed}.{}", BASE64.encode(by_outsider)),
        format!("{}.{payload}.", changed(header, "alg", "none")?),
        format!(
            "{hs256}.{}",
            BASE64.encode(hmac::sign(&secret, hs256.as_bytes()))
        ),
    ])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (python, node): run scripts/test all"]
async fn stock_libraries_verify_certificates_on_a_clock_that_is_behind() -> Result<()> {
    let mut cluster = Cluster::init()?;
    cluster.make_bendable()?;
    for id in cluster.ids() {
        cluster.bend(id, 15_000)?;
    }
    let mut shell = Shell::start(cluster).await?;
    let issuer = format!("epochd:{}", load::verifier(&shell.cluster).await?.cluster());
    let session = shell.session("writer").await?;
    let single = certificate(&shell, &session, "single").await?;
    // Each part of a quorum certificate is a token of its own.
    let quorum = certificate(&shell, &session, "quorum --signatures 2").await?;
    let forged = forgeries(&shell, &single).await?;

    // Node.js looks for packages next to the script.
    let folder = shell.cluster.path();
    std::os::unix::fs::symlink(installed("node/node_modules")?, folder.join("node_modules"))?;
    fs::copy(
        format!("{SCRIPTS}/verify_jose.mjs"),
        folder.join("jose.mjs"),
    )?;
    for library in ["pyjwt", "jwcrypto", "joserfc", "jose.mjs"] {
        let mut command = match library {
            "jose.mjs" => Command::new("node"),
            _ => python(&format!("{SCRIPTS}/verify_python.py"))?,
        };
        command.args([library, &shell.http()?.jwks_url(), &issuer, &single]);
        let output = run(command
            .args(quorum.split(','))
            .args(&forged)
            .current_dir(folder))
        .await?;
        let results = output.stdout.lines().map(serde_json::from_str);
        let results: Vec<Value> = results.collect::<Result<_, _>>()?;
        ensure!(results.len() == 3 + forged.len(), "{library}: {output:?}");
        for (claims, scope) in results.iter().zip(["single", "quorum", "quorum"]) {
            let epoch = &shell.http()?.scope(scope).await?["epoch"];
            let is_right = claims["sub"] == "writer" && claims["fence"]["epoch"] == *epoch;
            ensure!(
                is_right && claims["fence"]["scope"] == scope,
                "{library}: {claims}"
            );
        }
        ensure!(
            results[3..].iter().all(Value::is_string),
            "{library}: {output:?}"
        );
    }
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn epochctl_verify_checks_signature_scope_audience_and_cluster() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let session = shell.session("writer").await?;
    let genuine = certificate(&shell, &session, "r/a --audience other --audience files").await?;
    let for_anyone = certificate(&shell, &session, "r/b").await?;
    let jwks = shell.http()?.get("/.well-known/jwks.json", &[]).await?;
    fs::write(shell.cluster.path().join("keys.json"), jwks.ok_text()?)?;
    let (url, cluster) = (shell.http()?.jwks_url(), shell.cluster.pin()?.cluster);
    let demands = format!("--cluster {cluster} --audience files --scope r/a");
    shell
        .json(format!("verify {genuine} --jwks {url} {demands}"))
        .await?;
    shell
        .json(format!("verify {for_anyone} --jwks keys.json"))
        .await?;

    let refuses = async |token: &str, flags: &str| {
        let line = format!("verify {token} --jwks keys.json {flags}");
        shell.fails(line, 1, "CERTIFICATE_INVALID").await
    };
    for scope in ["R/a", "r/a/", "r/", "r/a\u{301}"] {
        refuses(&genuine, &format!("--scope {scope}")).await?;
    }
    refuses(&genuine, "--cluster 00000000-0000-4000-8000-000000000000").await?;
    refuses(&genuine, "--audience Files").await?;
    refuses(&for_anyone, "--audience files").await?;
    fs::write(shell.cluster.path().join("large"), "a".repeat(1 << 20))?;
    refuses("@large", "").await?;
    for forged in forgeries(&shell, &genuine).await? {
        refuses(&forged, &demands).await?;
    }
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (python, node): run scripts/test all"]
async fn pyjwt_checks_the_proof_of_a_holders_key() -> Result<()> {
    // This URL is only signed, never contacted.
    const URL: &str = "https://files.example.org/reports/7";
    let mut shell = Shell::with_nodes(1).await?;
    shell.json("holder-key make --out other.pem").await?;
    let key = shell.json("holder-key make --out mine.pem").await?;
    let open = format!(
        "session open --holder h --ttl 10m --holder-key {}",
        text(&key, "thumbprint")?
    );
    let session = shell.json(open).await?;
    let bound = &certificate(&shell, text(&session, "session_id")?, "bound").await?;
    let unbound = &certificate(&shell, &shell.session("h").await?, "unbound").await?;

    let prove = |key, certificate| {
        format!("proof --holder-key {key} --method PUT --url {URL} --certificate {certificate}")
    };
    // `epochctl` refuses to make a proof if a resource would reject that proof.
    for useless in [prove("other.pem", bound), prove("mine.pem", unbound)] {
        shell.run(useless).await?.exits(2, &[])?;
    }
    let good = shell.json(prove("mine.pem", bound)).await?;
    let good = text(&good, "proof")?;
    let now_s = clock::unix_ms() / 1_000;
    let outsiders = HolderKey::from_seed(&[1; 32])?.proof("PUT", URL, bound, now_s, "1");
    let (signed, _) = good.rsplit_once('.').context("no signature")?;
    let (_, signature) = outsiders.rsplit_once('.').context("no signature")?;
    for (method, certificate, proof, code) in [
        ("PUT", bound, good, 0),
        ("GET", bound, good, 1),
        ("PUT", unbound, good, 1),
        ("PUT", bound, &outsiders, 1),
        ("PUT", bound, &format!("{signed}.{signature}"), 1),
    ] {
        let mut check = python(&format!("{SCRIPTS}/verify_dpop.py"))?;
        run(check.args([method, URL, certificate, proof]))
            .await?
            .exits(code, &[])?;
    }
    shell.cluster.unharmed()
}
