//! This file tests `epochctl cluster form`, and nodes that wait for it.

mod authorities;
mod deliveries;
mod hosts;
mod interrupted;
mod lost;
mod mistakes;
mod signers;
mod stored;
mod workers;
mod years;

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::folder;
use epochd_enrolment::{Authority, Certificate, HostName, TlsKey};

use self::hosts::Hosts;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn one_command_forms_heals_and_never_forms_a_second_cluster() -> Result<()> {
    let mut hosts = Hosts::waiting(3).await?;
    let formed = hosts.formed("--name lb.example").await?;
    assert_eq!(formed["changed"], true);
    let mut epoch = hosts.grant().await?;
    hosts
        .ctl("member list --ca keys/client-ca.pem")
        .await?
        .exits(1, &["no token"])?;
    fs::remove_file(hosts.keys().join("root-key.json"))?;
    let stored = hosts.entries()?;
    assert_eq!(hosts.formed("").await?["changed"], false);
    assert_eq!(hosts.entries()?, stored);

    for host in [1, 2] {
        hosts.wipe(host).await?;
        // Clients skip the waiting node, although they do not trust its certificate.
        hosts.grant().await?;
        hosts.form("").await?.exits(2, &["is gone", "--replace"])?;
        assert_eq!(hosts.formed("--replace").await?["pin"], formed["pin"]);
        let server = fs::read_to_string(hosts.local.folder(host).join("tls/server.pem"))?;
        let names = Certificate::parse(&server)?.names;
        ensure!(names.contains(&"lb.example".parse()?), "{names:?}");
        let next = hosts.grant().await?;
        ensure!(next > epoch);
        epoch = next;
    }
    assert_eq!(hosts.voters().await?, [3, 4, 5]);

    let stored = hosts.entries()?;
    hosts.wipe(1).await?;
    hosts.wipe(2).await?;
    hosts
        .form("--replace")
        .await?
        .exits(2, &["2 of the 3", "backup save --stale", "epochd restore"])?;
    hosts.wipe(3).await?;
    hosts
        .form("--replace")
        .await?
        .exits(2, &["nothing was formed", "epochd restore"])?;
    assert_eq!(hosts.entries()?, stored);
    // Even without formation.json, the cluster's keys prevent a second forming.
    fs::remove_file(hosts.keys().join("formation.json"))?;
    hosts.form("").await?.exits(2, &["nothing was formed"])?;
    ensure!(hosts.none_is_enrolled());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_repeat_revives_neither_a_removed_token_nor_a_rolled_back_disk() -> Result<()> {
    let mut hosts = Hosts::waiting(1).await?;
    let image = hosts.local.path().join("image");
    folder::copy(&hosts.local.folder(1), &image)?;
    hosts.formed("").await?;
    hosts
        .operate("permission token add agent --label next --out next.token")
        .await?;
    hosts.operate("permission token remove agent form").await?;
    hosts
        .form("")
        .await?
        .exits(0, &["worker-agent.token is no longer valid"])?;
    ensure!(hosts.grant().await.is_err());
    let rotated = hosts.local.path().join("next.token");
    fs::rename(rotated, hosts.keys().join("worker-agent.token"))?;
    let repeat = hosts.form("").await?;
    ensure!(
        repeat.code == Some(0) && !repeat.stderr.contains("no longer"),
        "{repeat:?}"
    );

    // A node whose folder has ever served does not wait to be formed: it refuses to start.
    hosts.local.kill(1)?;
    fs::remove_file(hosts.local.folder(1).join("seed.json"))?;
    let refusal = hosts.local.start_fails(1, 1).await?;
    ensure!(refusal.contains("seed.json is gone"), "{refusal}");

    folder::roll_back(&image, &hosts.local.folder(1))?;
    hosts.start_waiting(1).await?;
    hosts
        .form("--replace")
        .await?
        .exits(2, &["rolled back or copied"])?;
    ensure!(hosts.none_is_enrolled());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn nothing_is_formed_from_a_wrong_list_or_under_another_secret() -> Result<()> {
    let mut hosts = Hosts::waiting(2).await?;
    let [first, ..] = hosts.local.addresses(1)?;
    hosts
        .form(&first.replace("127.0.0.1", "localhost"))
        .await?
        .exits(2, &["the same node"])?;
    let by_stranger = format!("cluster form --keys other {first}");
    hosts
        .ctl(&by_stranger)
        .await?
        .exits(2, &["no forming secret"])?;
    hosts
        .ctl("cluster ticket --keys other")
        .await?
        .exits(0, &[])?;
    hosts
        .ctl(&by_stranger)
        .await?
        .exits(2, &["another ticket"])?;
    hosts.local.kill(2)?;
    hosts
        .form("--wait 1s")
        .await?
        .exits(6, &["--wait is over"])?;
    ensure!(hosts.none_is_enrolled() && !hosts.keys().join("formation.json").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_certificate_of_another_ca_is_verified_first_and_left_alone() -> Result<()> {
    let mut hosts = Hosts::new(1).await?;
    let [ca_key, key] = [TlsKey::generate()?, TlsKey::generate()?];
    let ca = Authority::new(ca_key.as_authority("My CA")?, ca_key)?;
    let certificate = ca.server(&HostName::of_server(&[])?, &key)?;
    let tls = hosts.local.folder(1).join("tls");
    fs::create_dir_all(&tls)?;
    fs::write(tls.join("server.pem"), &certificate)?;
    fs::write(tls.join("server-key.pem"), key.private())?;
    fs::write(hosts.local.path().join("my-ca.pem"), &ca.certificate)?;
    hosts.start_waiting(1).await?;

    hosts
        .form("")
        .await?
        .exits(2, &["is not trusted", "--ca"])?;
    ensure!(hosts.none_is_enrolled());
    hosts.formed("--ca my-ca.pem --name lb.example").await?;
    assert_eq!(fs::read_to_string(tls.join("server.pem"))?, certificate);
    ensure!(!hosts.keys().join("client-ca.pem").exists());
    Ok(())
}
