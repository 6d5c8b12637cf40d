//! This file tests "The root key must sign", and the changes of keys in `operate/trust.md`.

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, number, text};
use epoch_tests::eventually;
use epoch_tests::shell::Shell;

use super::{becomes_healthy, finding, keys_in, new_grant, save, verifies};

/// Starts three nodes, of which the nodes `keyless` have lost their keys. The bundle has the
/// shortest lifetime, so the nodes must renew it every few seconds.
fn start_without_keys(keyless: &[u64]) -> Result<Shell> {
    let mut cluster = Cluster::init_as(&["--bundle-lifetime=10s", "--key-max-age=1s"])?;
    for id in cluster.ids() {
        if keyless.contains(&id) {
            fs::remove_dir_all(cluster.folder(id).join("keys"))?;
        }
        cluster.start_node(id)?;
    }
    Ok(Shell { cluster })
}

/// Waits until `count` keys are unendorsed. Returns the flags that add them.
async fn additions(shell: &Shell, count: usize) -> Result<String> {
    eventually!(keys_in(shell, "unendorsed").await?.len() == count);
    let flag = |key| {
        Ok(format!(
            " --add {}={}",
            number(key, "node")?,
            text(key, "x")?
        ))
    };
    keys_in(shell, "unendorsed")
        .await?
        .iter()
        .map(flag)
        .collect()
}

/// Returns the flags that remove the keys in this state.
async fn removals(shell: &Shell, state: &str) -> Result<String> {
    let flag = |key| Ok(format!(" --remove={}", text(key, "kid")?));
    keys_in(shell, state).await?.iter().map(flag).collect()
}

async fn sign_with_the_root_key(shell: &Shell, flags: &str) -> Result<()> {
    save(shell, "key bundle", "chain.json").await?;
    let sign = format!("key sign chain.json --root root-key.json {flags}");
    save(shell, &sign, "next.jwt").await?;
    shell.json("key submit @next.jwt").await.map(drop)
}

/// Checks that the nodes renew the bundle by themselves, and that resources accept a new grant.
async fn renews_again(shell: &Shell) -> Result<()> {
    let sequence = async || number(&shell.json("key list").await?, "sequence");
    let before = sequence().await?;
    eventually!(sequence().await? > before);
    ensure!(verifies(shell, &new_grant(shell).await?.certificate).await?);
    Ok(())
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn an_expired_bundle_is_renewed_again_once_the_root_key_adds_the_new_keys() -> Result<()>
    {
        let mut shell = start_without_keys(&[2, 3])?;
        let needs_root = async || finding(&shell.cluster, 1, "bundle_needs_root").await;
        eventually!(text(&needs_root().await?, "problem")?.contains("has expired"));
        finding(&shell.cluster, 1, "one_signer").await?;
        sign_with_the_root_key(&shell, &additions(&shell, 2).await?).await?;
        becomes_healthy(&shell).await?;
        renews_again(&shell).await?;

        // The cluster no longer depends on its one old key.
        shell.cluster.kill(1)?;
        let open = async || shell.session("worker").await;
        let session = epoch_tests::wait::until("a session opens", open).await?;
        shell.acquire("without-node-1", &session).await?;
        shell.cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn an_overdue_bundle_is_renewed_once_its_signers_run() -> Result<()> {
        let mut shell = start_without_keys(&[3])?;
        shell.cluster.all_ready().await?;
        shell.cluster.kill(2)?;
        finding(&shell.cluster, 1, "bundle_overdue").await?;
        shell.cluster.start_all().await?;
        renews_again(&shell).await?;
        eventually!(!shell.table("status").await?.contains("not renewed"));
        shell.cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn grants_resume_at_once_after_all_keys_were_lost() -> Result<()> {
        let mut shell = Shell::with_nodes(3).await?;
        let old = new_grant(&shell).await?.certificate;
        let removals = removals(&shell, "signing").await?;
        shell.cluster.kill_all()?;
        for id in shell.cluster.ids() {
            fs::remove_dir_all(shell.cluster.folder(id).join("keys"))?;
            shell.cluster.start_node(id)?;
        }
        sign_with_the_root_key(&shell, &(additions(&shell, 3).await? + &removals)).await?;
        becomes_healthy(&shell).await?;
        ensure!(verifies(&shell, &new_grant(&shell).await?.certificate).await?);
        ensure!(!verifies(&shell, &old).await?);
        shell.cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn all_stolen_keys_are_shut_out_without_waiting_for_the_new_ones() -> Result<()> {
        let mut shell = Shell::with_nodes(3).await?;
        let old = new_grant(&shell).await?.certificate;
        let removals = removals(&shell, "signing").await?;
        shell.json("key rotate").await?;
        eventually!(keys_in(&shell, "aging").await?.len() == 3);
        sign_with_the_root_key(&shell, &removals).await?;
        becomes_healthy(&shell).await?;
        ensure!(!verifies(&shell, &old).await?);
        ensure!(verifies(&shell, &new_grant(&shell).await?.certificate).await?);
        shell.cluster.unharmed()
    }
}
