//! This file tests the deliveries that a waiting node refuses by itself, without relying on the
//! checks in `epochctl cluster form`.

use std::fs;

use anyhow::{Result, bail, ensure};
use epoch_tests::folder;
use epochd_enrolment::FormingSecret;
use epochd_enrolment::messages::{Answer, Delivery, MemberKind, PATH, Request};
use reqwest::StatusCode;
use serde_json::Value;

use super::hosts::Hosts;

struct Sender {
    http: reqwest::Client,
    address: String,
    secret: FormingSecret,
}

impl Sender {
    async fn post(&self, body: &str) -> Result<reqwest::Response> {
        let url = format!("https://{}{PATH}", self.address);
        Ok(self.http.post(url).body(body.to_owned()).send().await?)
    }

    async fn send(&self, sealed: &str) -> Result<Answer> {
        let answer = self.post(sealed).await?.bytes().await?;
        Ok(self.secret.open_answer(sealed.as_bytes(), &answer)?)
    }

    /// Returns a request for this delivery, with the node's current challenge.
    async fn request(&self, delivery: &Delivery) -> Result<Request> {
        let describe = self
            .secret
            .seal_request(Request::Describe(self.address.parse()?))?;
        let Answer::Described(node) = self.send(&describe).await? else {
            bail!("the node does not describe itself");
        };
        Ok(Request::Deliver {
            challenge: node.challenge,
            delivery: delivery.clone(),
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_delivery_works_only_once_on_its_own_disk_and_under_the_secret() -> Result<()> {
    let mut hosts = Hosts::waiting(1).await?;
    let data = hosts.local.folder(1);
    let image = hosts.local.path().join("image");
    folder::copy(&data, &image)?;
    hosts.formed("").await?;
    let membership = |place| {
        anyhow::Ok(Delivery::Membership {
            certificate: fs::read_to_string(data.join("tls/peer.pem"))?,
            peer_cas: fs::read_to_string(data.join("tls/peer-ca.pem"))?,
            place,
        })
    };
    let founding = serde_json::from_slice(&fs::read(hosts.keys().join("formation-bundle.json"))?)?;
    let first = membership(MemberKind::Founder(1, founding))?;
    let added = hosts
        .operate(&format!(
            "member add {}",
            hosts.local.free_addresses()?.join(",")
        ))
        .await?;
    let later = membership(MemberKind::Joiner(serde_json::from_value(
        added["join_token"].clone(),
    )?))?;
    let server = Delivery::ServerCertificate(fs::read_to_string(data.join("tls/server.pem"))?);
    let [address, _peer, admin] = hosts.local.addresses(1)?;
    let http = reqwest::Client::builder()
        .no_proxy()
        .tls_danger_accept_invalid_certs(true);
    let sender = Sender {
        http: http.pool_max_idle_per_host(0).build()?,
        address,
        secret: fs::read_to_string(hosts.keys().join("forming-secret"))?.parse()?,
    };

    // Show that the delivery itself is valid: restore the disk that it was made for. The node then
    // accepts it, unless it is sealed with a stranger's secret.
    hosts.local.kill(1)?;
    folder::roll_back(&image, &data)?;
    hosts.start_waiting(1).await?;
    let request = sender.request(&first).await?;
    let stranger: FormingSecret = FormingSecret::generate()?.parse()?;
    for body in [
        stranger.seal_request(request.clone())?,
        serde_json::to_string(&request)?,
    ] {
        assert_eq!(sender.post(&body).await?.status(), StatusCode::FORBIDDEN);
    }
    let recorded = sender.secret.seal_request(request)?;
    ensure!(matches!(sender.send(&recorded).await?, Answer::Done));

    hosts.wipe(1).await?;
    ensure!(matches!(sender.send(&recorded).await?, Answer::Stale));
    for delivery in [first, later, server] {
        let signed_anew = sender
            .secret
            .seal_request(sender.request(&delivery).await?)?;
        let answer = sender.send(&signed_anew).await?;
        ensure!(
            matches!(&answer, Answer::Refused(why) if why.contains("another disk")),
            "{answer:?}"
        );
    }
    ensure!(hosts.none_is_enrolled());

    let get = async |address: &str, path| {
        sender
            .http
            .get(format!("https://{address}{path}"))
            .send()
            .await
    };
    assert_eq!(
        get(&sender.address, "/livez").await?.status(),
        StatusCode::OK
    );
    let unready: Value = get(&sender.address, "/readyz").await?.json().await?;
    assert_eq!(unready["status"], 503);
    ensure!(
        get(&admin, "/metrics")
            .await?
            .text()
            .await?
            .ends_with("epochd_waiting 1\n")
    );
    Ok(())
}
