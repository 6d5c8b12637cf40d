//! This file tests "A resource was restored", for the resources that do not notice a restore.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use epoch_core::Scope;
use epoch_guard::sqlite::SqliteGuard;
use epoch_tests::cluster::text;
use epoch_tests::command_line::run;
use epoch_tests::folder;
use epoch_tests::git_server::{GitServer, Transport};
use epoch_tests::grants::JsonGrant;
use epoch_tests::report::{Byline, Reports, pinned_guard};
use epoch_tests::shell::Shell;
use tokio::process::Command;

use crate::writers::{SCOPE, Writer, is_superseded, succeeds};

/// Restores the resource in `data` to a time before the old holder was replaced, and applies the
/// remedy. `write` and `advance` are the resource's commands, and `place` prepares one for a holder.
async fn restore_and_raise_the_fence(
    shell: &Shell,
    data: &Path,
    [write, advance]: [&str; 2],
    place: impl AsyncFn(&mut Command, &str) -> Result<()>,
) -> Result<()> {
    let writes = async |writer: &Writer<'_>| {
        let mut command = writer.command(write)?;
        place(&mut command, writer.holder).await?;
        run(&mut command).await
    };
    let backup = shell.cluster.path().join("resource.backup");
    let old = Writer::next(shell, "old").await?;
    writes(&old).await?.exits(0, &[])?;
    folder::copy(data, &backup)?;
    writes(&Writer::next(shell, "new").await?)
        .await?
        .exits(0, &[])?;
    folder::roll_back(&backup, data)?;
    // This is the incident: the restored resource accepts the replaced holder.
    writes(&old).await?.exits(0, &[])?;

    // The second round finds the scope free.
    for _ in 0..2 {
        folder::roll_back(&backup, data)?;
        let revoked = shell.json(format!("revoke --free {SCOPE}")).await?;
        let certificate = text(&revoked, "certificate")?;
        let barrier = format!("{advance} --scope {SCOPE} --certificate {certificate}");
        let mut barrier = shell.command(barrier)?;
        place(&mut barrier, "operator").await?;
        succeeds(&mut barrier).await?;
        is_superseded(&writes(&old).await?)?;
    }
    writes(&Writer::next(shell, "next").await?)
        .await?
        .exits(0, &[])
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_restored_store_refuses_the_replaced_holder_after_the_barrier() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let store = shell.cluster.path().join("store");
    fs::create_dir(&store)?;
    fs::write(shell.cluster.path().join("note"), "text")?;
    let url = format!("file://{}", store.display());
    let (put, advance) = (
        format!("object put {url} note note"),
        format!("object advance {url}"),
    );
    restore_and_raise_the_fence(&shell, &store, [&put, &advance], async |_, _| Ok(())).await?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_restored_repository_refuses_the_replaced_holder_after_the_barrier() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let server = GitServer::start(Transport::Path).await?;
    let (bare, pin) = (server.bare().path(), shell.cluster.pin()?);
    let hook = format!(
        "guard git {} --pin {pin} --branch main={SCOPE}",
        bare.display()
    );
    shell.json(hook).await?;
    // Each command gets a new clone, because a clone remembers the highest fence that it has seen.
    let in_new_clone = async |command: &mut Command, holder: &str| {
        let clone = server.clone_as(&uuid::Uuid::new_v4().to_string()).await?;
        clone.commit(holder).await?;
        clone.enter(command);
        Ok(())
    };
    let commands = ["git push origin HEAD:main", "git advance"];
    restore_and_raise_the_fence(&shell, bare, commands, in_new_clone).await?;
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_restored_sqlite_file_refuses_the_replaced_holder_after_the_barrier() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (client, scope) = (shell.http()?, Scope::parse(SCOPE)?);
    let (_trust, guard) =
        pinned_guard(shell.cluster.library_client()?, shell.cluster.pin()?).await?;
    let writes = |file: &mut Reports, grant: &JsonGrant| {
        let byline = Byline("holder", grant.epoch);
        file.write(&guard, &scope, &grant.certificate, byline)
            .is_ok()
    };
    let path = |name| shell.cluster.path().join(name);
    let restored = |name| {
        fs::copy(path("backup"), path(name))?;
        Reports::open(&path(name))
    };
    drop(Reports::create(&path("backup"))?);
    let old = JsonGrant::acquire(&client, SCOPE).await?;
    old.release(&client).await?;
    JsonGrant::acquire(&client, SCOPE).await?;
    // This is the incident: the restored file accepts the replaced holder.
    ensure!(writes(&mut restored("incident")?, &old));

    let mut file = restored("cured")?;
    let revoked = shell.json(format!("revoke --free {SCOPE}")).await?;
    file.barrier(&guard, &scope, text(&revoked, "certificate")?)?;
    ensure!(!writes(&mut file, &old));
    let refusals = SqliteGuard::refusals(&file.connection, 1)?;
    assert_eq!(refusals[0].reason, "EPOCH_SUPERSEDED");
    ensure!(writes(
        &mut file,
        &JsonGrant::acquire(&client, SCOPE).await?
    ));
    shell.cluster.unharmed()
}
