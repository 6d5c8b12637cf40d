//! This file tests routes, and requests that an upstream could parse differently from the gateway.
//! The requests are sent as raw bytes.

use std::fs;

use anyhow::{Context as _, Result};
use epoch_tests::wait;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::answer::Call as _;
use super::process::Gateway;
use super::site::{BY_PATH, Site};
use super::upstream::Message;

const ROUTES: &str = "route = [
    { path = '/r/{id}', scope = 'r/{id}' },
    { path = '/body', scope = 'r/{body.id}' },
    { path = '/job', scope_prefix = 'r/', intent = 'to {body.to}' },
    { path = '/other-job', scope_prefix = 'jobs/' },
    { path = '/trigger', scope = 'r/2', methods = ['GET'] },
    { path = '/search', read_only = true },
]";
const JSON: &str = "Content-Type: application/json";
const FORM: &str = "Content-Type: application/x-www-form-urlencoded";
const CHUNKED: &str = "Transfer-Encoding: chunked";
const CHUNKS: &str = "1\r\na\r\n2;x=y\r\nbc\r\n0\r\n\r\n";

/// Each case has the request line, further headers, the body, and the expected status. The
/// certificate is for `r/1`. With status 200, the upstream must get exactly this request. Otherwise
/// it must get nothing. The gateway's unit tests have more cases for paths, headers and templates.
#[rustfmt::skip]
const CASES: &[(&str, &str, &str, u16)] = &[
    ("PUT /r/1?a=%2F&b", "", "any", 200),
    ("PUT /R/1/", "", "", 200),
    ("PUT /r/%31", "", "", 200),
    ("PUT /r/2", "", "", 401),
    ("GET /r/2", "", "", 200),
    ("OPTIONS /r/2", "", "", 200),
    ("POST /unrouted", "", "", 403),
    ("POST /search", "", "any", 200),
    ("GET /trigger", "", "", 401),
    ("POST /job", JSON, r#"{"to":"x"}"#, 200),
    ("POST /other-job", "", "", 401),
    // Cases about headers.
    ("PUT /r/1", "epoch-certificate: CERTIFICATE", "", 400),
    ("PUT /r/1", "Epoch-Call: forged", "", 200),
    ("PUT /r/1", "X-A: 1\r\n folded", "", 400),
    // Cases about the body's length.
    ("PUT /r/1", "Content-Length: 1\r\nContent-Length: 3", "abc", 400),
    ("PUT /r/1", "Content-Length: 1, 3", "abc", 400),
    ("PUT /r/1", "Content-Length: +3", "abc", 400),
    ("PUT /r/1", "Content-Length: 3\r\nContent-Length: 3", "abc", 200),
    ("PUT /r/1", "Content-Length: 1\r\nTransfer-Encoding: chunked", CHUNKS, 200),
    ("PUT /r/1", "Transfer-Encoding : chunked", CHUNKS, 400),
    ("PUT /r/1", "Transfer-Encoding: chunked, identity", CHUNKS, 400),
    ("PUT /r/1", "Transfer-Encoding: gzip, chunked", CHUNKS, 400),
    ("PUT /r/1", CHUNKED, "z\r\nabc\r\n0\r\n\r\n", 400),
    ("DELETE /r/1", CHUNKED, CHUNKS, 200),
    ("DELETE /r/2", CHUNKED, CHUNKS, 401),
    ("GET /r/1", CHUNKED, CHUNKS, 200),
    ("PUT /r/1", "Connection: content-length", "DELETE /r/2 HTTP/1.1\r\n\r\n", 200),
    // Cases about the request target.
    ("PUT UPSTREAM/r/1", "", "", 400),
    ("PUT /r%2F1", "", "", 400),
    ("GET /a/../trigger", "", "", 400),
    // Cases that override the method.
    ("GET /r/2", "X-HTTP-Method-Override: DELETE", "", 400),
    ("POST /search", FORM, "_method=DELETE", 400),
    // Cases about the values that a scope template reads from the body.
    ("POST /body", JSON, r#"{ "id": 1, "n": 1.10 }"#, 200),
    ("POST /body", JSON, r#"{"id":1,"id":2}"#, 400),
];

/// Sends `start`, and then repeats `filler`, unless it is empty, until the response arrives.
async fn exchange(gateway: &Gateway, start: &str, filler: &str) -> Result<Message> {
    let (reader, mut writer) = TcpStream::connect(&gateway.address).await?.into_split();
    writer.write_all(start.as_bytes()).await?;
    let fill = async {
        while !filler.is_empty() && writer.write_all(filler.as_bytes()).await.is_ok() {}
        std::future::pending().await
    };
    let mut reader = BufReader::new(reader);
    tokio::select! {
        response = wait::bounded("it answers", Message::read(&mut reader)) => response?,
        never = fill => never,
    }
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_request_is_refused_or_forwarded_well_framed_under_its_scope() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let (gateway, grant) = (site.gateway(ROUTES).await?, site.grant("r/1").await?);
    let (mut failures, mut seen) = (Vec::new(), 0);
    for case @ &(line, headers, body, status) in CASES {
        let mut head = format!("{line} HTTP/1.1\r\nHost: {}\r\n", gateway.address);
        if !headers.contains("Content-Length") && !headers.contains("Transfer-Encoding") {
            head += &format!("Content-Length: {}\r\n", body.len());
        }
        let head = format!("{head}Epoch-Certificate: CERTIFICATE\r\n{headers}")
            .replace("UPSTREAM", &site.upstream.url)
            .replace("CERTIFICATE", &grant.certificate);
        let response = exchange(&gateway, &format!("{}\r\n\r\n{body}", head.trim_end()), "").await;
        let response = response.with_context(|| format!("{case:?}"))?;
        let recorded = site.upstream.requests().split_off(seen);
        seen += recorded.len();
        let is_intact = |it: &Message| {
            it.head.starts_with(&format!("{line} HTTP/1.1\r\n"))
                && it.body == body.replace(CHUNKS, "abc")
                && it.headers("content-length").len() <= 1
                && it.header("transfer-encoding").is_none()
                && it.headers("host") == [site.upstream.url.trim_start_matches("http://")]
                && !it.head.contains("forged")
        };
        if response.target() != status.to_string()
            || recorded.len() != usize::from(status == 200)
            || !recorded.iter().all(is_intact)
        {
            failures.push(format!("{case:?}: {response:?}, forwarded {recorded:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    let mail = |key| {
        let request = gateway
            .post_as(&grant, "job")
            .header("idempotency-key", key);
        request.json(&serde_json::json!({"to": "y"})).answer()
    };
    let first = mail("invented").await?.is(200);
    mail("invented anew").await?.replays(200, &first.text);

    let lenient = site
        .gateway(&format!("encoded_slashes = true\n{ROUTES}"))
        .await?;
    lenient
        .post_as(&site.grant("r/a/b").await?, "r/a%2Fb")
        .answer()
        .await?
        .is(200);
    assert_eq!(site.upstream.last()?.target(), "/r/a%2Fb");
    site.unharmed()
}

fn resident_kib_peak(gateway: &Gateway) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", gateway.pid()?))?;
    let mut words = status
        .split_whitespace()
        .skip_while(|word| *word != "VmHWM:");
    Ok(words.nth(1).context("no VmHWM")?.parse()?)
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_large_or_stalled_body_is_refused_before_its_end_in_bounded_memory() -> Result<()> {
    const MIB: usize = 1 << 20;
    let mut site = Site::sqlite().await?;
    let gateway = site.gateway(&format!("{BY_PATH}body_max = '1MiB'")).await?;
    let grant = site.grant("a").await?;
    gateway
        .write(&grant, "fits")
        .body("x".repeat(MIB))
        .answer()
        .await?
        .is(200);
    let head = |framing: &str| {
        let (host, certificate) = (&gateway.address, &grant.certificate);
        format!(
            "PUT /a HTTP/1.1\r\nHost: {host}\r\nEpoch-Certificate: {certificate}\r\n{framing}\r\n\r\n"
        )
    };
    // None of these bodies ever ends.
    let (endless, chunk) = (head(CHUNKED), format!("4000\r\n{}\r\n", "x".repeat(0x4000)));
    let announced = head(&format!("Content-Length: {}", MIB + 1));
    for (start, filler) in [(&announced, ""), (&endless, &chunk)] {
        let response = exchange(&gateway, start, filler).await?;
        assert_eq!(
            (response.target(), response.header("epoch-reason")),
            ("413", Some("TOO_LARGE"))
        );
    }
    let hasty = site.gateway(&format!("{BY_PATH}timeout = '200ms'")).await?;
    let stalled = exchange(&hasty, &head("Content-Length: 1"), "").await?;
    assert!(stalled.header("epoch-reason").is_some(), "{stalled:?}");

    let before_kib = resident_kib_peak(&gateway)?;
    let flood = (0..128).map(|_| exchange(&gateway, &endless, &chunk));
    for response in futures::future::try_join_all(flood).await? {
        assert!(["413", "503"].contains(&response.target()), "{response:?}");
    }
    let grown_kib = resident_kib_peak(&gateway)?.saturating_sub(before_kib);
    println!("128 endless bodies raised the peak of resident memory by {grown_kib} KiB");
    assert!(grown_kib < 80 * 1_024);
    assert_eq!(site.upstream.requests().len(), 1);
    gateway
        .write(&grant, "still fits")
        .body("y".repeat(MIB))
        .answer()
        .await?
        .is(200);
    site.unharmed()
}
