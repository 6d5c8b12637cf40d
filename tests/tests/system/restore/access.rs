//! This file tests that a restore demands the choice of its tokens, reports who has access, and that the root key's holder can make a
//! new operator.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};
use epoch_tests::binaries::binary;
use epoch_tests::cluster::{Cluster, array, text};
use epoch_tests::command_line::{ProcessOutput, epochd, run};
use epoch_tests::shell::Shell;
use epochctl_drill::launcher::LocalCluster;
use serde_json::json;

/// Restores `last.backup` in the folder of `old` as one node, and does not start it.
async fn restore(old: &Cluster, flags: &str) -> Result<(Cluster, ProcessOutput)> {
    let new = LocalCluster::empty(&binary("epochd")?, 1)?;
    let mut command = epochd(["restore"])?;
    command.arg(old.path().join("last.backup"));
    command
        .arg("--root-key")
        .arg(old.path().join("root-key.json"));
    command.arg(format!("--node=1={}", new.addresses(1)?.join(",")));
    command.arg("--out").arg(new.path());
    let output = run(command.args(flags.split_whitespace())).await?;
    Ok((Cluster::of(new)?, output))
}

fn token(cluster: &Cluster, file: &str) -> Result<String> {
    Ok(fs::read_to_string(cluster.path().join(file))?
        .trim()
        .to_owned())
}

/// Starts a restored node, and calls it with the new operator's token.
async fn start(cluster: &mut Cluster) -> Result<()> {
    let token = token(cluster, "operator.token")?;
    cluster.call_as(&token);
    cluster.start_all().await
}

/// The HTTP status of a call that any known user may make.
async fn status_with(cluster: &Cluster, token: Option<&str>) -> Result<u16> {
    let client = cluster.client(1)?.with_token(token);
    Ok(client.get("/v1/cluster", &[]).await?.status)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backups_tokens_are_listed_and_a_new_operator_ends_the_operators_ones() -> Result<()> {
    let mut old = Cluster::init_single_as(&["--operator=ops"])?;
    start(&mut old).await?;
    let mut shell = Shell { cluster: old };
    for line in [
        "permission grant team --prefix reports/ --verbs acquire",
        "permission token add team --label hosts --ttl 90d --out team.token",
        "backup save last.backup",
        "permission token add ops --label next --out next.token",
    ] {
        shell
            .table(format!("--token-file operator.token {line}"))
            .await?;
    }
    shell
        .table("--token-file next.token permission token remove ops init")
        .await?;
    let old = &mut shell.cluster;

    let listed = [
        "Operators: 1\n    \"ops\"",
        r#""team": acquire on "reports/""#,
        r#"init of "ops": never expires"#,
        r#"hosts of "team": expires 2"#,
        "restore again with --operator",
    ];
    for flags in ["", "--operator ops"] {
        let (mut undecided, output) = restore(old, flags).await?;
        output.exits(1, &["2 token(s)", "Choose the tokens of a restore"])?;
        ensure!(!undecided.folder(1).exists());
        undecided.unharmed()?;
    }
    let (mut plain, output) = restore(old, "--drop-tokens none").await?;
    output.exits(0, &listed)?;
    assert_eq!(output.stdout.lines().count(), 1, "scripts read the folders");
    ensure!(!plain.path().join("operator.token").exists());
    plain.unharmed()?;
    for (flags, tokens) in [
        ("--operator new --drop-tokens none", "Tokens: 3"),
        ("--operator new --drop-tokens all", "Tokens: 1"),
        // If the worker `team` is made the operator, its old token must be dropped, and not become
        // an operator's token.
        ("--operator team --drop-tokens operators", "Tokens: 1"),
    ] {
        let (mut new, output) = restore(old, flags).await?;
        output.exits(0, &["Operators: 2", tokens])?;
        new.unharmed()?;
    }

    let (mut new, output) = restore(old, "--operator ops --drop-tokens operators").await?;
    output.exits(0, &["Tokens removed: 1\n    init of", "restore of \"ops\""])?;
    ensure!(!output.stderr.contains(&token(&new, "operator.token")?));
    let mode = fs::metadata(new.path().join("operator.token"))?
        .permissions()
        .mode();
    assert_eq!(mode & 0o077, 0);
    start(&mut new).await?;
    for (file, status) in [
        ("operator.token", 401),
        ("next.token", 401),
        ("team.token", 200),
    ] {
        assert_eq!(
            status_with(&new, Some(&token(old, file)?)).await?,
            status,
            "{file}"
        );
    }
    let audit = new.client(1)?.get("/v1/audit", &[]).await?.ok()?;
    let records = array(&audit, "records")?;
    let expected = [
        ("token-add", "by the root key: restore of ops"),
        (
            "token-remove",
            "by the root key: all operators' tokens (1): init of ops",
        ),
        (
            "permission-grant",
            "by the root key: read,revoke,operate for ops",
        ),
        ("restore", "incarnation"),
        ("token-add", "hosts of team"),
    ];
    for (at, (action, target)) in expected.into_iter().enumerate() {
        let record = &records[at];
        ensure!(
            record["action"] == action && text(record, "target")?.starts_with(target),
            "{audit}"
        );
    }
    new.unharmed()?;
    old.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_backup_is_named_and_a_new_operator_closes_it() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    // This backup cannot show whether the cluster is closed afterwards.
    shell.table("backup save last.backup").await?;
    let (_, output) = restore(&shell.cluster, "").await?;
    output.exits(1, &["nothing was restored", "open to anyone", "--operator"])?;
    fs::remove_file(shell.cluster.path().join("last.backup"))?;

    // Adding tokens does not turn permissions on. Add more tokens than the restore lists, with
    // names that contain a character that would reorder a line of output.
    for number in 0..25 {
        let principal = format!("bot\u{202e}{number}");
        let token = json!({"principal": principal, "label": "a", "hash": format!("{number:042}A")});
        shell.http()?.post("/v1/tokens/add", &token).await?.ok()?;
    }
    shell.table("backup save last.backup").await?;
    let (mut open, output) = restore(&shell.cluster, "--drop-tokens none").await?;
    output.exits(0, &["is open to anyone", "--operator"])?;
    open.unharmed()?;

    let (mut closed, output) = restore(&shell.cluster, "--operator ops --drop-tokens none").await?;
    let parts = [
        "every worker needs a permission",
        "Tokens: 26\n    restore of",
        "and 6 more",
        r"bot\u{202e}",
    ];
    output.exits(0, &parts)?;
    start(&mut closed).await?;
    assert_eq!(status_with(&closed, None).await?, 401);
    closed.client(1)?.get("/v1/members", &[]).await?.ok()?;
    closed.unharmed()?;
    shell.cluster.unharmed()
}

async fn restore_sample(format: u8) -> Result<()> {
    let mut old = Cluster::stored(&format!("format-{format}"))?;
    let (mut new, output) = restore(&old, "--operator rescuer --drop-tokens operators").await?;
    let rules = format!("Identity rules: {}", u8::from(format >= 3));
    output.exits(0, &["first of \"operator\"", &rules])?;
    start(&mut new).await?;
    epoch_tests::eventually!(new.client(1)?.cluster().await?["format"] == 5);
    new.client(1)?.get("/v1/members", &[]).await?.ok()?;
    assert_eq!(
        status_with(&new, Some(&token(&old, "operator.token")?)).await?,
        401
    );
    if format >= 3 {
        let ended = crate::history::grants(new.client(1)?, &[("scope", "reports/note")]).await?;
        assert_eq!(ended[0]["cause"], "restore");
    }
    new.unharmed()?;
    old.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_every_released_format_gets_a_new_operator() -> Result<()> {
    futures::future::try_join_all((1..=3).map(restore_sample)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leaked_token_that_was_removed_after_the_backup_stays_out_after_a_drop() -> Result<()> {
    let mut old = Cluster::init_single_as(&["--operator=ops"])?;
    start(&mut old).await?;
    let mut shell = Shell { cluster: old };
    for line in [
        "permission grant team --prefix reports/ --verbs acquire",
        "permission token add team --label leaked --out leaked.token",
        "backup save last.backup",
        "permission token remove team leaked",
    ] {
        let line = format!("--token-file operator.token {line}");
        shell.table(line).await?;
    }
    let leaked = token(&shell.cluster, "leaked.token")?;
    let (mut new, output) = restore(&shell.cluster, "--operator ops --drop-tokens all").await?;
    output.exits(0, &["leaked of \"team\""])?;
    start(&mut new).await?;
    assert_eq!(status_with(&new, Some(&leaked)).await?, 401);
    assert_eq!(status_with(&new, None).await?, 401);
    new.client(1)?.get("/v1/members", &[]).await?.ok()?;
    new.unharmed()?;
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_all_access_leaves_no_rule_or_permission_but_the_new_operators() -> Result<()> {
    let mut old = Cluster::stored("format-3")?;
    let (mut new, output) = restore(&old, "--operator rescuer --drop-access").await?;
    let left = [
        "Operators: 1\n    \"rescuer\"",
        "Permissions of others: 0",
        "Tokens: 1\n    restore of",
        "Identity rules: 0",
    ];
    output.exits(0, &left)?;
    start(&mut new).await?;
    assert_eq!(status_with(&new, None).await?, 401);
    let audit = new
        .client(1)?
        .get("/v1/audit", &[])
        .await?
        .ok()?
        .to_string();
    ensure!(
        audit.contains("by the root key: all identity rules (1)"),
        "{audit}"
    );
    new.unharmed()?;
    old.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_operator_changes_no_file() -> Result<()> {
    let mut old = Cluster::stored("format-3")?;
    let root_key = old.path().join("root-key.json");
    let before = fs::read(&root_key)?;
    for (flags, code, cause) in [
        (
            "--operator ci:acme/reports --drop-tokens all",
            1,
            "builds this name from claims",
        ),
        ("--drop-tokens all", 1, "--operator"),
        ("--drop-access", 2, "--operator"),
        ("--operator ops", 1, "Choose what to keep"),
    ] {
        let (mut new, output) = restore(&old, flags).await?;
        output.exits(code, &[cause])?;
        ensure!(!new.folder(1).exists());
        new.unharmed()?;
    }
    let mut beside_a_token = epochd(["restore", "--operator=ops", "--node=9=a:1,a:2,a:3"])?;
    beside_a_token.arg("--drop-access");
    beside_a_token.arg(old.path().join("last.backup"));
    beside_a_token.arg("--root-key").arg(&root_key);
    let output = run(beside_a_token.arg("--out").arg(old.path())).await?;
    output.exits(1, &["operator.token exists already"])?;
    ensure!(fs::read(&root_key)? == before);
    old.unharmed()
}
