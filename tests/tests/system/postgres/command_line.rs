//! `epochctl guard`, against a real cluster.

use anyhow::{Result, ensure};
use epoch_guard::postgres::{Schema, VERSION};
use epoch_tests::cluster::text;
use epoch_tests::ports::Ports;
use epoch_tests::postgres::{Postgres, guard_sql};
use epoch_tests::shell::Shell;

/// Starts one node, and a server whose database `db` has the guard and protects `report` with
/// `r/{id}`.
pub(super) async fn installed() -> Result<(Shell, Postgres)> {
    let (shell, postgres) = tokio::try_join!(Shell::with_nodes(1), Postgres::start())?;
    let roles = "CREATE ROLE owner; CREATE ROLE app LOGIN; CREATE DATABASE db";
    postgres.sql("postgres", roles).await?;
    let (url, pin) = (postgres.url("test", "db"), shell.cluster.pin()?);
    let (url, pin) = (format!("--database={url}"), format!("--pin={pin}"));
    let install = [
        "guard",
        "install",
        &url,
        &pin,
        "--owner=Owner",
        "--writer=app, ",
    ];
    // Two concurrent installs wait for each other.
    let (one, other) = tokio::try_join!(shell.json(install), shell.json(install))?;
    assert_eq!(one, other);
    assert_eq!(one["event_trigger"], true);
    assert_eq!(one["problems"].as_array().map(Vec::len), Some(1));
    ensure!(text(&one["problems"][0], "next_step")?.contains("epoch_guard.protect"));
    let table = "CREATE TABLE report (id int); SELECT epoch_guard.protect('report', 'r/{id}')";
    postgres.sql("db", table).await?;
    Ok((shell, postgres))
}

/// Returns the certificate of a new grant, whose session outlives the test.
pub(super) async fn grant(shell: &Shell, scope: &str) -> Result<String> {
    let acquire = format!("acquire {scope} --session {}", shell.session("w").await?);
    Ok(text(&shell.json(acquire).await?, "certificate")?.to_owned())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn barriers_refusals_and_warnings_work_through_pgbouncer() -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    let bouncer = postgres.pgbouncer().await?;
    let [admin, app] =
        ["test", "app"].map(|user| format!("--database {}", bouncer.url(user, "db")));

    let old = grant(&shell, "r/1").await?;
    let revoked = shell.json("revoke r/1").await?;
    let advance = |certificate| format!("guard advance {app} --scope r/1 {certificate}");
    let receipt = shell.json(advance(text(&revoked, "certificate")?)).await?;
    ensure!(
        receipt["raised"] == true && receipt["epoch"] == revoked["epoch"],
        "{receipt}"
    );
    shell.fails(advance(&old), 4, "EPOCH_SUPERSEDED").await?;
    let refusals = &*format!("guard refusals {app}");
    assert_eq!(shell.json(refusals).await?["refusals"][0]["holder"], "w");
    let cut = shell.run(format!("{refusals} --limit 0")).await?;
    cut.exits(0, &["cut at --limit"])?;
    let story = shell.json(format!("history r/1 --holder w {app}")).await?;
    assert_eq!(story["refusals"][0]["reason"], "EPOCH_SUPERSEDED");

    let loosen = "ALTER TABLE report OWNER TO app; GRANT owner TO app;
        ALTER TABLE report ENABLE TRIGGER epoch_protect_delete;
        REVOKE USAGE ON SCHEMA epoch_guard FROM PUBLIC; GRANT TRUNCATE ON epoch_guard.fence TO PUBLIC";
    postgres.sql("db", loosen).await?;
    let status = shell.run(format!("guard status {admin}")).await?.stdout;
    for warning in [
        "owns public.report",
        "guard's owner",
        "always enabled",
        "PUBLIC has",
        "run DROP EVENT TRIGGER epoch_guard",
    ] {
        ensure!(status.contains(warning), "{warning}: {status}");
    }
    postgres.sql("db", "DROP EVENT TRIGGER epoch_guard").await?;
    // Installing again repairs the privileges.
    let url = bouncer.url("test", "db");
    let again = shell
        .json([
            "guard",
            "install",
            "--database",
            &url,
            "--set",
            "Skew = 2 min",
        ])
        .await?;
    assert_eq!(again["settings"]["skew"], "00:02:00");
    ensure!(!again["problems"].to_string().contains("PUBLIC has"));
    shell.json(refusals).await?;

    let stalled = super::connect(&postgres.url("test", "db")).await?;
    stalled
        .batch_execute("BEGIN; LOCK epoch_guard.config")
        .await?;
    let blocked = shell.run(format!("guard install {admin} --deadline 1s"));
    blocked.await?.exits(1, &["lock", "open transaction"])?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn of_several_hosts_the_primary_is_used() -> Result<()> {
    let (mut shell, primary) = installed().await?;
    let (standby, unused) = (primary.standby().await?, Ports::claim()?);
    let status = async |ports: &[u16]| {
        let hosts: Vec<_> = ports
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect();
        let url = format!("postgresql://test@{}/db", hosts.join(","));
        shell.run(["guard", "status", "--database", &url]).await
    };
    let ports = [unused.client(), standby.port(), primary.port()];
    status(&ports).await?.exits(0, &[])?;
    let neither = status(&ports[..2]).await?;
    neither.exits(6, &["cannot connect", "is a standby"])?;
    status(&ports[1..2]).await?.exits(1, &["primary"])?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn the_printed_script_runs_in_any_schema_and_mistakes_are_named() -> Result<()> {
    let (mut shell, postgres) = tokio::try_join!(Shell::with_nodes(1), Postgres::start())?;
    let (url, pin) = (postgres.url("test", "postgres"), shell.cluster.pin()?);
    let guard = async |command: &str, code, parts: &[&str]| {
        let line = format!("guard {command} --database {url} --schema user");
        shell.run(line).await?.exits(code, parts)
    };
    let script = async |flags: &str, code, part| {
        let sql = shell
            .table(format!("guard sql --schema user {flags}"))
            .await?;
        postgres.psql("postgres", &sql).await?.exits(code, &[part])
    };
    guard("status", 1, &["no guard", "guard install"]).await?;
    guard("install", 2, &["--pin"]).await?;
    guard(
        &format!("install --pin {pin} --writer x"),
        2,
        &["role \"x\""],
    )
    .await?;
    let step = r#"(upgrade step "Install the guard with one script" in the changelog of 0.3.0)"#;
    for flags in ["--from 22", "--to 6", "--no-transaction --from 7 --to 21"] {
        let refused = shell.run(format!("guard sql {flags}")).await?;
        refused.exits(2, &[step])?;
        ensure!(refused.stdout.is_empty());
    }
    let older = "user".parse::<Schema>()?.apply(&guard_sql(14)?);
    postgres.sql("postgres", &older).await?;
    guard("status", 6, &["version 14", "guard install"]).await?;
    script("--no-transaction", 0, "").await?;
    guard(&format!("install --pin {pin}"), 0, &[]).await?;
    let drop = r#"DROP SCHEMA "user" CASCADE"#;
    postgres.sql("postgres", drop).await?;
    script("", 0, "").await?;
    script("", 0, "").await?;
    guard(&format!("install --pin {pin}"), 0, &[]).await?;

    guard("install --set signatures=10", 2, &["from 1 to 9"]).await?;
    guard("install --set colour=red", 2, &["one of"]).await?;
    let other_pin = format!("install --pin {}", super::pin());
    guard(&other_pin, 2, &["--replace-pin"]).await?;
    guard(
        &format!("{other_pin} --replace-pin"),
        1,
        &["pinned cluster"],
    )
    .await?;

    // Add later versions: one that old clients can ignore, and then one that they cannot.
    for (step, code) in [("1, false", 0), ("2, true", 6)] {
        let later = format!(r#"INSERT INTO "user".migration VALUES ({VERSION} + {step})"#);
        postgres.sql("postgres", &later).await?;
        guard("status", code, &[]).await?;
        guard("install", code, &[]).await?;
        script("", 3, "newer epochctl").await?;
    }

    let unused = Ports::claim()?;
    let port = unused.client();
    for (url, code) in [
        (format!("postgres://u:secret@127.0.0.1:{port}/db"), 6),
        (url.replace("test@", "nobody:secret@"), 1),
        ("postgres://u:secret@127.0.0.1:port/db".to_owned(), 2),
        (format!("host=127.0.0.1 port={port} password=secret"), 2),
    ] {
        let output = shell.run(["guard", "status", "--database", &url]).await?;
        output.exits(code, &["--database"])?;
        ensure!(!output.stderr.contains("secret"), "{output:?}");
    }
    shell.cluster.unharmed()
}
