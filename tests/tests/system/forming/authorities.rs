//! This file tests that `epochctl cluster form` replaces each CA without an outage, and that the
//! old keys are useless afterwards.

use std::cell::Cell;
use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, array};
use epoch_tests::command_line::{epochd, run};
use epoch_tests::json_client::JsonClient;
use epoch_tests::tls::connect_tls;
use epoch_tests::{eventually, folder};
use epochd_enrolment::Certificate;
use rcgen::{CertificateParams, Issuer, KeyPair};
use serde_json::Value;

use super::hosts::Hosts;

/// Runs `form`, while a worker acquires and releases a scope. No grant may fail.
async fn form_under_load(hosts: &Hosts, more: &str) -> Result<Value> {
    let has_ended = Cell::new(false);
    let forming = async {
        let formed = hosts.formed(more).await;
        has_ended.set(true);
        formed
    };
    let granting = async {
        let mut last = hosts.grant().await?;
        while !has_ended.get() {
            let next = hosts.grant().await?;
            ensure!(next > last);
            last = next;
        }
        hosts.grant().await
    };
    Ok(tokio::try_join!(forming, granting)?.0)
}

async fn until_healthy(hosts: &Hosts) -> Result<()> {
    eventually!(hosts.operate("status").await?["health"]["verdict"] == "healthy");
    Ok(())
}

/// Copies each host's `tls/`, as a thief would.
fn steal(hosts: &Hosts) -> Result<()> {
    hosts.local.ids().into_iter().try_for_each(|host| {
        let copy = hosts.local.path().join(format!("stolen{host}"));
        folder::copy(&hosts.local.folder(host).join("tls"), &copy)
    })
}

/// Checks that no host still uses the stolen key in the file `name`.
fn check_new_keys(hosts: &Hosts, name: &str) -> Result<()> {
    for host in hosts.local.ids() {
        ensure!(hosts.tls_file(host, name)? != hosts.read(format!("stolen{host}/{name}"))?);
    }
    Ok(())
}

/// Counts the hosts whose peer listener accepts host 1's stolen certificate.
async fn accept_the_thief(hosts: &Hosts) -> Result<usize> {
    let mut accepting = 0;
    for host in hosts.local.ids() {
        let [_client, peer, _admin] = hosts.local.addresses(host)?;
        let port = peer.parse::<std::net::SocketAddr>()?.port();
        let stolen = hosts.local.path().join("stolen1/peer");
        accepting += usize::from(connect_tls(port, Some(&stolen)).await.is_ok());
    }
    Ok(accepting)
}

/// Gives host 1 a peer certificate that expires tomorrow, after a year.
fn age_peer_certificate(hosts: &Hosts) -> Result<()> {
    const DAY: Duration = Duration::from_secs(86_400);
    let ca_key = KeyPair::from_pem(&hosts.read("peer-ca-key.pem")?)?;
    let ca = Issuer::from_ca_cert_pem(&hosts.read("peer-ca.pem")?, ca_key)?;
    let uri = Certificate::parse(&hosts.tls_file(1, "peer.pem")?)?
        .uris
        .concat();
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![rcgen::SanType::URI(uri.try_into()?)];
    params.not_before = (SystemTime::now() - 365 * DAY).into();
    params.not_after = (SystemTime::now() + DAY).into();
    let key = KeyPair::from_pem(&hosts.tls_file(1, "peer-key.pem")?)?;
    let file = hosts.local.folder(1).join("tls/peer.pem");
    Ok(fs::write(file, params.signed_by(&key, &ca)?.pem())?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_expiring_peer_certificate_is_renewed_or_else_the_run_fails() -> Result<()> {
    let mut hosts = Hosts::of(Cluster::init_nodes(1, &[])?, ".").await?;
    age_peer_certificate(&hosts)?;
    hosts.local.start_all().await?;
    hosts
        .form("")
        .await?
        .exits(2, &["peer listener expires in", "start it with the ticket"])?;
    let ca_key = hosts.read("peer-ca-key.pem")?;
    hosts
        .form("--new-ca peer")
        .await?
        .exits(2, &["cannot change to a new CA"])?;
    assert_eq!(hosts.read("peer-ca-key.pem")?, ca_key);

    let key = hosts.tls_file(1, "peer-key.pem")?;
    let ticket = hosts.local.path().join("host.ticket");
    hosts.local.kill(1)?;
    hosts
        .local
        .set_environment(1, "EPOCHD_TICKET_FILE", ticket)?;
    hosts
        .local
        .set_environment(1, "EPOCHD_ALLOW_PLAINTEXT", "true")?;
    for (name, address) in ["CLIENT", "PEER", "ADMIN"]
        .iter()
        .zip(hosts.local.addresses(1)?)
    {
        hosts
            .local
            .set_environment(1, &format!("EPOCHD_{name}_LISTEN"), address)?;
    }
    hosts.local.start_node(1)?;
    hosts.formed("").await?;
    ensure!(hosts.tls_file(1, "peer-key.pem")? != key);
    let health = hosts.operate("status").await?["health"].to_string();
    ensure!(!health.contains("tls_expir"), "{health}");
    Ok(())
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn new_cas_shut_out_stolen_peer_and_server_keys_while_grants_go_on() -> Result<()> {
        let mut hosts = Hosts::waiting(3).await?;
        hosts.formed("").await?;
        hosts.give_clients_the_ca()?;
        let old_ca = hosts.read("clients.pem")?;
        steal(&hosts)?;
        assert_eq!(accept_the_thief(&hosts).await?, 3);

        form_under_load(&hosts, "--new-ca peer").await?;
        assert_eq!(accept_the_thief(&hosts).await?, 0);
        check_new_keys(&hosts, "peer-key.pem")?;
        // The nodes' own connections were opened with the old certificates, so they have ended too.
        let has_closed =
            |host| anyhow::Ok(hosts.local.raw_log(host)?.contains("no longer trusted"));
        eventually!(has_closed(1)? || has_closed(2)? || has_closed(3)?);

        // The clients still have only the old CA, so no run may switch yet.
        for more in ["--new-ca server", "--new-ca server", ""] {
            let formed = form_under_load(&hosts, more).await?;
            ensure!(
                formed["tls_duties"]
                    .to_string()
                    .contains("--clients-have-ca")
            );
        }
        hosts.give_clients_the_ca()?;
        assert_eq!(
            Certificate::parse_all(&hosts.read("clients.pem")?).count(),
            2
        );
        let formed = form_under_load(&hosts, "--clients-have-ca").await?;
        ensure!(array(&formed, "tls_duties")?.is_empty());
        check_new_keys(&hosts, "server-key.pem")?;
        hosts.give_clients_the_ca()?;
        hosts.restart(2).await?;
        assert_eq!(hosts.formed("--clients-have-ca").await?["changed"], false);
        hosts.grant().await?;
        until_healthy(&hosts).await?;

        // Let host 1 serve with the stolen key. Only a client with the old file accepts it.
        for name in ["server-key.pem", "server.pem"] {
            let stolen = hosts.read(format!("stolen1/{name}"))?;
            fs::write(hosts.local.folder(1).join("tls").join(name), stolen)?;
        }
        let [address, ..] = hosts.local.addresses(1)?;
        let connect = async |ca: &str| {
            let client = JsonClient::over_tls(&address, ca.as_bytes(), None)?;
            client.get("/livez", &[]).await?.ok_text()
        };
        eventually!(connect(&old_ca).await.is_ok());
        let new_ca = hosts.read("clients.pem")?;
        assert_eq!(Certificate::parse_all(&new_ca).count(), 1);
        ensure!(connect(&new_ca).await.is_err());
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_lost_keys_folder_is_replaced_as_the_manual_says() -> Result<()> {
        let mut hosts = Hosts::waiting(3).await?;
        let pin = hosts.formed("--name lb.example").await?["pin"].take();
        hosts.give_clients_the_ca()?;
        steal(&hosts)?;
        let lost = hosts.local.path().join("lost");
        fs::rename(hosts.keys(), &lost)?;
        hosts
            .form("")
            .await?
            .exits(2, &["The keys folder is lost"])?;

        hosts
            .ctl("cluster ticket --out new.ticket")
            .await?
            .exits(0, &[])?;
        fs::write(
            hosts.local.path().join("host.ticket"),
            hosts.read("new.ticket")?,
        )?;
        // The operator and the worker still have their tokens.
        for name in ["operator.token", "worker-agent.token", "client-ca.pem"] {
            fs::copy(lost.join(name), hosts.keys().join(name))?;
        }
        for host in 1..=3 {
            hosts.restart(host).await?;
            until_healthy(&hosts).await?;
        }
        form_under_load(&hosts, "--new-ca peer,server --name new.example").await?;
        hosts.give_clients_the_ca()?;
        assert_eq!(
            form_under_load(&hosts, "--clients-have-ca").await?["pin"],
            pin
        );
        hosts.give_clients_the_ca()?;

        assert_eq!(accept_the_thief(&hosts).await?, 0);
        let server = Certificate::parse(&hosts.tls_file(1, "server.pem")?)?;
        ensure!(server.names.contains(&"lb.example".parse()?));
        hosts
            .form("--keys lost")
            .await?
            .exits(2, &["another ticket"])?;
        hosts.wipe(2).await?;
        hosts.formed("--replace").await?;
        assert_eq!(hosts.voters().await?, [1, 3, 4]);
        hosts.grant().await?;
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_restore_brings_its_own_peer_ca_into_a_store_that_has_replaced_cas() -> Result<()> {
        let mut hosts = Hosts::waiting(3).await?;
        hosts.formed("--new-ca peer,server").await?;
        hosts.operate("backup save last.backup").await?;
        steal(&hosts)?;
        hosts.local.kill_all()?;
        let restore = "restore last.backup --root-key keys/root-key.json --out restored --operator ops --drop-tokens operators";
        let mut restore = epochd(restore.split(' '))?;
        run(restore.current_dir(hosts.local.path()))
            .await?
            .exits(0, &[])?;
        let restored = hosts.local.path().join("restored");
        for name in ["operator.token", "peer-ca.pem", "peer-ca-key.pem"] {
            fs::rename(restored.join(name), hosts.keys().join(name))?;
        }
        for host in 1..=3 {
            fs::remove_dir_all(hosts.local.folder(host))?;
            fs::rename(
                restored.join(format!("node{host}")),
                hosts.local.folder(host),
            )?;
            hosts.local.start_node(host)?;
        }
        let peer_ca = hosts.read("keys/peer-ca.pem")?;
        hosts.formed("").await?;
        assert_eq!(hosts.tls_file(1, "peer-ca.pem")?, peer_ca);
        assert_eq!(accept_the_thief(&hosts).await?, 0);
        hosts.grant().await?;
        hosts.wipe(3).await?;
        hosts.formed("--replace --new-ca peer").await?;
        hosts.formed("--clients-have-ca").await?;
        hosts.grant().await?;
        Ok(())
    }

    /// Leaves a change of the peer CA before its last round: the nodes use the new CA, and trust both.
    async fn interrupted_change() -> Result<Hosts> {
        const NEXT_KEY: &str =
            "\nThe key of the next CA, which epochctl cluster form is changing to:\n";
        let mut hosts = Hosts::waiting(3).await?;
        hosts.formed("").await?;
        let old_ca = hosts.read("keys/peer-ca.pem")?;
        let old_key = hosts.read("keys/peer-ca-key.pem")?;
        hosts.formed("--new-ca peer").await?;
        let cas = old_ca + &hosts.read("keys/peer-ca.pem")?;
        let keys = old_key + NEXT_KEY + &hosts.read("keys/peer-ca-key.pem")?;
        fs::write(hosts.keys().join("peer-ca.pem"), &cas)?;
        fs::write(hosts.keys().join("peer-ca-key.pem"), keys)?;
        for host in 1..=3 {
            fs::write(hosts.local.folder(host).join("tls/peer-ca.pem"), &cas)?;
            hosts.restart(host).await?;
        }
        Ok(hosts)
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_node_that_joins_late_in_a_change_starts_under_the_new_peer_ca() -> Result<()> {
        let mut hosts = interrupted_change().await?;
        hosts.wipe(3).await?;
        let output = hosts.form("--wait 50s --replace").await?;
        output.exits(0, &["as node 4", "replaced the peer CA"])?;
        ensure!(
            !output.stderr.contains("issued a peer certificate"),
            "{}",
            output.stderr
        );
        assert_eq!(hosts.voters().await?, [1, 2, 4]);
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_key_that_was_stolen_during_an_interrupted_change_is_shut_out() -> Result<()> {
        let hosts = interrupted_change().await?;
        steal(&hosts)?;
        assert_eq!(accept_the_thief(&hosts).await?, 3);
        form_under_load(&hosts, "--new-ca peer").await?;
        assert_eq!(accept_the_thief(&hosts).await?, 0);
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_change_of_both_cas_continues_after_a_kill_at_each_step() -> Result<()> {
        let hosts = Hosts::waiting(3).await?;
        hosts.formed("").await?;
        steal(&hosts)?;
        let log = hosts.local.path().join("form.log");
        let steps = || {
            anyhow::Ok(
                hosts
                    .read(&log)?
                    .lines()
                    .filter(|line| !line.contains("waiting: "))
                    .count(),
            )
        };
        let mut kills = 0;
        for first in ["--new-ca peer", "--new-ca server", "--clients-have-ca"] {
            let mut more = first;
            // Each run is killed once it reports a step. A plain run must then continue.
            let ended = loop {
                let mut command = hosts.form_command(more)?;
                command
                    .stdout(std::process::Stdio::null())
                    .stderr(fs::File::create(&log)?);
                let mut run = command.kill_on_drop(true).spawn()?;
                while steps()? == 0 && run.try_wait()?.is_none() {
                    tokio::task::yield_now().await;
                }
                if let Some(ended) = run.try_wait()? {
                    break ended;
                }
                run.kill().await?;
                hosts.grant().await?;
                kills += 1;
                ensure!(
                    kills < 100,
                    "the runs make no progress: {}",
                    hosts.read(&log)?
                );
                more = "";
            };
            ensure!(ended.success(), "{}", hosts.read(&log)?);
        }
        ensure!(kills > 3);
        assert_eq!(accept_the_thief(&hosts).await?, 0);
        check_new_keys(&hosts, "server-key.pem")?;
        for file in [
            "peer-ca.pem",
            "peer-ca-key.pem",
            "client-ca.pem",
            "client-ca-key.pem",
        ] {
            assert_eq!(
                hosts
                    .read(hosts.keys().join(file))?
                    .matches("BEGIN")
                    .count(),
                1
            );
        }
        until_healthy(&hosts).await
    }
}
