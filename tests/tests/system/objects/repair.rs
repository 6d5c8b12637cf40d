//! This file tests `epochctl object repair`. A rival cluster, restored with the same root key, has a
//! higher incarnation, as a thief's would.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_guard::document::{Prune, stored_name};
use epoch_guard::object::{ObjectGuard, Unfenced};
use epoch_guard::repair::{Ahead, FenceHeight};
use epoch_tests::cluster::text;
use epoch_tests::shell::Shell;
use tempfile::TempDir;

use super::certificate::certificate_for;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_repair_replaces_forged_fences_notices_and_floors() -> Result<()> {
    let (mut shell, folder) = (Shell::with_nodes(1).await?, TempDir::new()?);
    let url = format!("file://{}", folder.path().display());
    let grant = async |scope: &str| {
        let acquire = format!("acquire {scope} --session {}", shell.session("w").await?);
        let certificate = text(&shell.json(acquire).await?, "certificate")?.to_owned();
        anyhow::Ok(format!("--scope {scope} --certificate {certificate}"))
    };
    let put = async |grant: &str| {
        shell
            .run(format!("object put {url} key note {grant}"))
            .await
    };
    fs::write(shell.cluster.path().join("note"), "text")?;
    let late = [grant("note").await?, grant("jobs/2").await?];
    put(&late[0]).await?.exits(0, &[])?;

    shell.json("backup save last.backup").await?;
    let backup = shell.cluster.path().join("last.backup");
    let mut rival = Shell::start(shell.cluster.restored(&backup, 0)?).await?;
    for scope in ["note", "jobs/1"] {
        let revoked = rival.json(format!("revoke --free {scope}")).await?;
        let forged = text(&revoked, "certificate")?;
        let barrier = format!("object advance {url} --scope {scope} --certificate {forged}");
        rival.json(barrier).await?;
    }
    let note = folder.path().join(stored_name(&"note".parse()?));
    fs::create_dir(note.join("notice"))?;
    fs::copy(note.join("pointer.json"), note.join("notice/fence.json"))?;
    let prune = format!("object prune {url} --prefix jobs/ --after 1ms --yes");
    assert_eq!(shell.json(prune).await?["kept"]["ahead"], 1);
    // Only a prune that trusts the thief's incarnation makes a floor of its fence.
    let trusting = Prune {
        prefix: "jobs/".to_owned(),
        after: Some(Duration::from_secs(1)),
        is_dry_run: false,
        cluster: shell.cluster.pin()?.cluster,
        incarnation: text(&rival.json("status").await?, "incarnation")?.parse()?,
        held: BTreeMap::new(),
        now_s: u64::MAX,
    };
    ObjectGuard::open(&url, [])?.prune(&trusting).await?;
    put(&grant("jobs/3").await?).await?.exits(4, &["floor"])?;

    // The store cannot tell whether `shell` is from before a restore, and `rival` the real cluster.
    let refused = shell.run(format!("object repair {url} --yes")).await?;
    refused.exits(1, &["real restore", "--forged-incarnation"])?;
    assert_eq!(shell.json("get note").await?["held"], true);
    let repair = format!(
        "object repair {url} --forged-incarnation {}",
        trusting.incarnation
    );
    let listed = shell.run(&*repair).await?;
    listed.exits(1, &["ahead of the cluster: 2", "--yes"])?;
    shell.json(format!("{repair} --yes")).await?;
    // This would fail if the notice were left.
    shell.json(format!("object repair {url}")).await?;
    for grant in &late {
        put(grant).await?.exits(4, &["EPOCH_SUPERSEDED"])?;
    }
    let kept = shell
        .json(format!("object list {url} --scope note"))
        .await?;
    ensure!(
        kept["revision"] == 1 && kept["objects"][0]["key"] == "key",
        "{kept}"
    );
    for scope in ["note", "jobs/4"] {
        put(&grant(scope).await?).await?.exits(0, &[])?;
    }
    shell.cluster.unharmed().and(rival.cluster.unharmed())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_repair_fails_if_all_fences_are_of_another_cluster() -> Result<()> {
    let (mut shell, folder) = (Shell::with_nodes(1).await?, TempDir::new()?);
    let url = format!("file://{}", folder.path().display());
    let repair = format!("object repair {url}");
    shell.json(&*repair).await?;
    let other = certificate_for("a", 5, 0)?;
    let guard = ObjectGuard::open(&url, [])?;
    guard.advance(other.scope(), &other).await?;
    let refused = shell.run(&*repair).await?;
    ensure!(
        refused.code != Some(0) && refused.stderr.contains("belong to cluster"),
        "{refused:?}"
    );
    shell.cluster.unharmed()
}

#[tokio::test]
async fn a_repair_leaves_a_fence_that_has_changed_since_it_was_read() -> Result<()> {
    let folder = TempDir::new()?;
    let guard = ObjectGuard::open(&format!("file://{}", folder.path().display()), [])?;
    let (fresh, successor) = (certificate_for("a", 5, 0)?, certificate_for("a", 6, 0)?);
    let scope = fresh.scope();
    guard.advance(scope, &successor).await?;
    let found = Ahead::Fence {
        scope: scope.clone(),
        height: FenceHeight::from(&certificate_for("a", 9, 0)?),
    };
    ensure!(!guard.replace_ahead(&found, &fresh).await?);
    let listing = guard.list(Unfenced(scope)).await?;
    ensure!(listing.is_some_and(|listing| listing.state.is_at(&successor)));
    Ok(())
}

mod slow {
    use epoch_tests::command_line::run;
    use tokio::process::Command;

    use super::*;

    /// The clock is behind, and the caller may not read the time before the scan. So the scan lists a
    /// genuine fence, as a long scan does.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (libfaketime): run scripts/test long"]
    async fn a_repair_judges_by_the_clusters_time_after_its_scan() -> Result<()> {
        let (mut shell, folder) = (Shell::with_nodes(1).await?, TempDir::new()?);
        let url = format!("file://{}", folder.path().display());
        let revoked = shell.json("revoke --free note").await?;
        let certificate = text(&revoked, "certificate")?;
        let barrier = format!("object advance {url} --scope note --certificate {certificate}");
        shell.json(barrier).await?;
        for line in [
            "token add owner --label first --out owner.token",
            "token add ops --label first --out ops.token",
            "grant ops --all --verbs operate --token-file ops.token",
            "grant owner --prefix note --verbs read,revoke --token-file ops.token",
        ] {
            shell.table(format!("permission {line}")).await?;
        }
        let library = run(&mut Command::new("libfaketime-path")).await?.stdout;
        let repair = format!("object repair {url} --yes --token-file owner.token");
        let mut repair = shell.command(repair)?;
        repair.envs([("LD_PRELOAD", library.trim()), ("FAKETIME", "-10m")]);
        repair.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        let report = run(&mut repair).await?;
        report.exits(0, &[])?;
        ensure!(report.stdout.contains("no fence or floor"), "{report:?}");
        shell.cluster.unharmed()
    }
}
