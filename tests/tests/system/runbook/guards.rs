//! This file tests "Update every guard", with the guards that fetch no bundle by themselves.

use std::fs;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, text};
use epoch_tests::command_line::run;
use epoch_tests::git_server::{GitServer, Repository, Transport};
use epoch_tests::grants::JsonGrant;
use epoch_tests::postgres::Postgres;
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{new_grant, replace_the_key, save};
use crate::interop::{SCRIPTS, python};

/// A PostgreSQL guard, a git hook, and a command with `--bundle FILE`. They guard the scopes under
/// `new/`.
pub(super) struct Guards {
    postgres: Postgres,
    git: GitServer,
    clone: Repository,
}

impl Guards {
    pub(super) async fn install(shell: &Shell) -> Result<Self> {
        let (postgres, git) =
            tokio::try_join!(Postgres::start(), GitServer::start(Transport::Path))?;
        let (pin, chain) = (shell.cluster.pin()?, shell.table("key bundle").await?);
        postgres
            .guarded_database("db", &pin.to_string(), &chain)
            .await?;
        let bare = git.bare().path().display();
        let hook = format!("guard git {bare} --pin {pin} --branch new/*=new/*");
        shell.json(hook).await?;
        for file in ["chain.json", "pusher.json"] {
            save(shell, "key bundle", file).await?;
        }
        let clone = git.clone_as("worker").await?;
        clone.commit("work").await?;
        Ok(Self {
            postgres,
            git,
            clone,
        })
    }

    /// Runs the commands of the runbook's table.
    pub(super) async fn update(&self, shell: &Shell) -> Result<()> {
        let (url, pin) = (self.postgres.url("test", "db"), shell.cluster.pin()?);
        let bare = self.git.bare().path().display();
        shell
            .json(format!("guard install --database {url}"))
            .await?;
        shell.json(format!("guard git {bare} --pin {pin}")).await?;
        save(shell, "key bundle", "chain.json").await
    }

    /// Returns whether PostgreSQL, the hook and the command accept a grant's certificate. The
    /// pusher has the bundles in `pusher.json`, and the other writers bring none.
    pub(super) async fn accept(&self, shell: &Shell, grant: &JsonGrant) -> Result<[bool; 3]> {
        let JsonGrant {
            scope, certificate, ..
        } = grant;
        let admit = format!("SET ROLE app; SELECT epoch_guard.admit('{certificate}', '{scope}')");
        let admitted = self.postgres.psql("db", &admit).await?;

        let bundles = shell.cluster.path().join("pusher.json");
        let mut push = shell.command(format!(
            "git push --scope {scope} --certificate {certificate} --bundle {} origin \
             HEAD:refs/heads/{scope}",
            bundles.display()
        ))?;
        let pushed = run(self.clone.enter(&mut push)).await?;

        let pin = shell.cluster.pin()?;
        let verify = format!("verify {certificate} --pin {pin} --bundle chain.json");
        let outputs = [admitted, pushed, shell.run(verify).await?];
        for refused in outputs.iter().filter(|output| output.code != Some(0)) {
            let reasons = ["CERTIFICATE_INVALID", "INCARNATION_VOID"];
            let is_named = reasons.iter().any(|reason| refused.stderr.contains(reason));
            ensure!(is_named, "{refused:?}");
        }
        Ok(outputs.map(|output| output.code == Some(0)))
    }

    async fn status(&self, shell: &Shell) -> Result<String> {
        let url = self.postgres.url("test", "db");
        let status = shell.run(format!("guard status --database {url}")).await?;
        Ok(status.stdout)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (shell, postgres): run scripts/test all"]
async fn each_guard_refuses_a_retired_key_once_it_is_updated() -> Result<()> {
    let mut shell = Shell::start(Cluster::init_single_as(&["--key-max-age=1s"])?).await?;
    let guards = Guards::install(&shell).await?;
    let old = new_grant(&shell).await?;
    replace_the_key(&shell).await?;
    assert_eq!(guards.accept(&shell, &old).await?, [true; 3]);
    assert!(guards.status(&shell).await?.contains("guard install"));

    guards.update(&shell).await?;
    assert_eq!(guards.accept(&shell, &old).await?, [false; 3]);
    assert!(!guards.status(&shell).await?.contains("guard install"));

    // The grant's holder goes on with a new certificate.
    let (scope, epoch, session) = (&old.scope, old.epoch, &old.session);
    let certify = format!("certify {scope} --epoch {epoch} --session={session}");
    let certificate = text(&shell.json(certify).await?, "certificate")?.to_owned();
    save(&shell, "key bundle", "pusher.json").await?;
    let renewed = JsonGrant { certificate, ..old };
    assert_eq!(guards.accept(&shell, &renewed).await?, [true; 3]);
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (shell, postgres): run scripts/test all"]
async fn each_guard_refuses_the_grants_from_before_a_restore_once_it_is_updated() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let guards = Guards::install(&shell).await?;
    shell.json("backup save last.backup").await?;
    let old = new_grant(&shell).await?;
    shell.cluster.kill_all()?;
    let backup = shell.cluster.path().join("last.backup");
    let mut restored = Shell::start(shell.cluster.restored(&backup, 0)?).await?;
    assert_eq!(guards.accept(&shell, &old).await?, [true; 3]);

    guards.update(&restored).await?;
    // The old cluster's worker still has its old bundles.
    let pusher = |shell: &Shell| shell.cluster.path().join("pusher.json");
    fs::copy(pusher(&shell), pusher(&restored))?;
    assert_eq!(guards.accept(&restored, &old).await?, [false; 3]);
    save(&restored, "key bundle", "pusher.json").await?;
    let new = new_grant(&restored).await?;
    assert_eq!(guards.accept(&restored, &new).await?, [true; 3]);
    shell.cluster.unharmed()?;
    restored.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (python): run scripts/test all"]
async fn a_jwt_library_drops_a_retired_key_when_its_cache_expires() -> Result<()> {
    let mut shell = Shell::start(Cluster::init_single_as(&["--key-max-age=1s"])?).await?;
    let old = new_grant(&shell).await?;
    let mut resource = python(&format!("{SCRIPTS}/follow_jwks.py"))?
        .args([&shell.http()?.jwks_url(), &old.certificate])
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(resource.stdout.take().context("no output")?).lines();
    let first = wait::bounded("the library verifies", lines.next_line()).await??;
    assert_eq!(first.as_deref(), Some("accepted"));
    ensure!(resource.try_wait()?.is_none());

    replace_the_key(&shell).await?;
    let status = wait::bounded("the library drops the key", resource.wait()).await??;
    ensure!(status.success());
    shell.cluster.unharmed()
}
