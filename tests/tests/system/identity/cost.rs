//! Measures how much of the node's CPU time a cached JWT adds to a call. Give a release build as
//! `EPOCHD_BIN`.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_proto::v1::GetRequest;
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_tests::caller::channel;
use epoch_tests::setting::setting;
use epoch_tests::token_hash;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::metadata::AsciiMetadataValue;

use super::IdentityRig;

const CALLS: u32 = 500;

type CallHeaders<'a> = [(&'static str, &'a str); 2];

fn cpu_us(pid: u32) -> Result<f64> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let lines = threads.filter_map(|it| fs::read_to_string(it.path().join("schedstat")).ok());
    lines
        .map(|line| Ok(line.split(' ').next().context("no time")?.parse::<f64>()? / 1e3))
        .sum()
}

/// Makes the calls over JSON. They are pipelined, so that the node does not sleep between calls.
async fn over_json(url: &str, headers: CallHeaders<'_>) -> Result<()> {
    let headers = headers
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .concat();
    let head = format!("GET /v1/scope?scope=a HTTP/1.1\r\nhost: a\r\n{headers}");
    let requests = vec![head; CALLS as usize].join("\r\n") + "connection: close\r\n\r\n";
    let mut stream = tokio::net::TcpStream::connect(url.trim_start_matches("http://")).await?;
    let ((mut reader, mut writer), mut replies) = (stream.split(), String::new());
    tokio::try_join!(
        writer.write_all(requests.as_bytes()),
        reader.read_to_string(&mut replies)
    )?;
    ensure!(replies.matches("200 OK").count() == CALLS as usize);
    Ok(())
}

async fn over_grpc(url: &str, headers: CallHeaders<'_>) -> Result<()> {
    let client = EpochServiceClient::new(channel(url)?);
    let call = async |_| {
        let mut request = tonic::Request::new(GetRequest {
            scope: "a".to_owned(),
            ..GetRequest::default()
        });
        for (name, value) in headers {
            let mut value: AsciiMetadataValue = value.parse()?;
            value.set_sensitive(true);
            request.metadata_mut().insert(name, value);
        }
        anyhow::Ok(client.clone().get(request).await?)
    };
    futures::future::try_join_all((0..CALLS).map(call))
        .await
        .map(drop)
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_cached_token_is_verified_once() -> Result<()> {
        let mut rig = IdentityRig::start(1, &[]).await?;
        let (jwt, plain) = (rig.token(json!({}))?, token_hash("any"));
        let add = json!({"principal": "worker", "label": "a", "hash": token_hash(&plain)});
        rig.post("/v1/tokens/add", add).await?.ok()?;
        let (url, pid) = (rig.cluster.client(1)?.url(), rig.cluster.pid(1)?);
        for protocol in ["JSON", "gRPC"] {
            let cost_us = async |token: &str, padding: &str| {
                let bearer = format!("Bearer {token}");
                let (headers, before) = (
                    [("authorization", &*bearer), ("padding", padding)],
                    cpu_us(pid)?,
                );
                match protocol {
                    "JSON" => over_json(url, headers).await?,
                    _ => over_grpc(url, headers).await?,
                }
                anyhow::Ok((cpu_us(pid)? - before) / f64::from(CALLS))
            };
            let mut rounds = Vec::new();
            for _ in 0..setting("EPOCHD_ROUNDS", 5)?.max(1) {
                let (short, own) = (cost_us(&plain, "").await?, cost_us(&jwt, "").await?);
                rounds.push([
                    short,
                    own - short,
                    own - cost_us(&plain, &jwt[plain.len()..]).await?,
                ]);
            }
            let [short, added, check] = [0, 1, 2].map(|column| {
                rounds.sort_by(|a, b| a[column].total_cmp(&b[column]));
                rounds[rounds.len() / 2][column]
            });
            println!(
                "{protocol}, medians: a Get with a stored token takes {short:.1} µs; a cached JWT of {} \
                 bytes adds {added:.1} µs, or {check:.1} µs at equal header size",
                jwt.len()
            );
        }
        assert_eq!(
            rig.cluster.metric(1, "epochd_jwts_verified_total").await?,
            1
        );
        rig.cluster.unharmed()
    }
}
