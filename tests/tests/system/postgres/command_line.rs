//! `epochctl guard`, against a real cluster.

use anyhow::Result;
use epoch_tests::cluster::text;
use epoch_tests::ports::Ports;
use epoch_tests::postgres::Postgres;
use epoch_tests::shell::Shell;
use serde_json::json;

/// Installs the guard in the database `db`, and protects the table `report` with `r/{id}`.
pub(super) async fn install(shell: &Shell, postgres: &Postgres) -> Result<()> {
    let setup = "CREATE ROLE owner; CREATE ROLE app LOGIN; CREATE DATABASE db";
    postgres
        .psql("test", "postgres", setup)
        .await?
        .says(0, &[])?;
    let (url, pin) = (postgres.url("test", "db"), shell.cluster.pin()?.to_string());
    let roles = ["--owner", "Owner", "--writer", "app, "];
    let install = [
        &["guard", "install", "--database", &url, "--pin", &pin],
        &roles[..],
    ]
    .concat();
    // Two at once wait for each other.
    let (one, other) = tokio::try_join!(shell.json(&install), shell.json(&install))?;
    assert_eq!(one, other);
    assert_eq!(one["problems"].as_array().map(Vec::len), Some(1));
    assert_eq!(one["problems"][0]["next_step"], "call epoch_guard.protect");
    let table = "CREATE TABLE report (id int); SELECT epoch_guard.protect('report', 'r/{id}')";
    postgres.psql("test", "db", table).await?.says(0, &[])
}

/// The certificate of a new grant, whose session outlives the test.
pub(super) async fn grant(shell: &Shell, scope: &str) -> Result<String> {
    let session = shell
        .json(&["session", "open", "--holder", "w", "--ttl", "10m"])
        .await?;
    let acquire = ["acquire", scope, "--session", text(&session, "session_id")?];
    Ok(text(&shell.json(&acquire).await?, "certificate")?.to_owned())
}

#[tokio::test]
async fn barriers_refusals_and_warnings_work_through_pgbouncer() -> Result<()> {
    let (mut shell, postgres) = (Shell::new().await?, Postgres::start().await?);
    install(&shell, &postgres).await?;
    let bouncer = postgres.pgbouncer().await?;
    let (admin, app) = (bouncer.url("test", "db"), bouncer.url("app", "db"));

    let old = grant(&shell, "r/1").await?;
    let revoked = shell.json(&["revoke", "r/1"]).await?;
    let advance = ["guard", "advance", "--database", &app, "--scope", "r/1"];
    let receipt = shell
        .json(&[&advance[..], &[text(&revoked, "certificate")?]].concat())
        .await?;
    assert_eq!(
        (&receipt["raised"], &receipt["epoch"]),
        (&json!(true), &revoked["epoch"])
    );
    let late = shell.run(&[&advance[..], &[&old]].concat()).await?;
    late.says(4, &["EPOCH_SUPERSEDED", "stop and save"])?;
    let kept = shell
        .json(&["guard", "refusals", "--database", &app])
        .await?;
    assert_eq!(kept["refusals"][0]["holder"], "w");

    let loosen = "ALTER TABLE report OWNER TO app; GRANT owner TO app;
        ALTER TABLE report DISABLE TRIGGER epoch_protect_delete;
        REVOKE USAGE ON SCHEMA epoch_guard FROM PUBLIC; GRANT TRUNCATE ON epoch_guard.fence TO PUBLIC";
    postgres.psql("test", "db", loosen).await?.says(0, &[])?;
    let status = shell
        .run(&["guard", "status", "--database", &admin])
        .await?;
    for warning in [
        "owns public.report",
        "act as the guard's owner",
        "not always enabled",
        "PUBLIC has",
    ] {
        assert!(status.stdout.contains(warning), "{warning}: {status:?}");
    }
    let again = [
        "guard",
        "install",
        "--database",
        &admin,
        "--set",
        "Skew = 2 min",
    ];
    let again = shell.json(&again).await?;
    assert_eq!(again["settings"]["skew"], "00:02:00");
    assert!(!again["problems"].to_string().contains("PUBLIC has"));
    shell
        .json(&["guard", "refusals", "--database", &app])
        .await?;

    let stalled = super::connect(&postgres.url("test", "db")).await?;
    stalled
        .batch_execute("BEGIN; LOCK epoch_guard.config")
        .await?;
    let blocked = ["guard", "install", "--database", &admin, "--deadline", "1s"];
    shell
        .run(&blocked)
        .await?
        .says(1, &["lock", "open transaction"])?;
    shell.cluster.unharmed()
}

#[tokio::test]
async fn printed_steps_are_upgraded_in_any_schema_and_mistakes_are_named() -> Result<()> {
    let (mut shell, postgres) = (Shell::new().await?, Postgres::start().await?);
    let (url, pin) = (
        postgres.url("test", "postgres"),
        shell.cluster.pin()?.to_string(),
    );
    let guard = async |command: &str, more: &[&str]| {
        let common = ["guard", command, "--database", &url, "--schema", "user"];
        shell.run(&[&common[..], more].concat()).await
    };
    let steps = async |more: &[&str]| {
        let sql = shell
            .run(&[&["guard", "sql", "--schema", "user"], more].concat())
            .await?;
        postgres.psql("test", "postgres", &sql.stdout).await
    };
    guard("status", &[])
        .await?
        .says(1, &["no guard in the schema", "guard install"])?;
    guard("install", &[]).await?.says(2, &["--pin"])?;
    guard("install", &["--pin", &pin, "--writer", "x"])
        .await?
        .says(2, &["no role \"x\""])?;
    steps(&["--to", "2"]).await?.says(0, &[])?;
    steps(&[]).await?.says(3, &["installed already"])?;
    steps(&["--from", "4"]).await?.says(3, &["migration"])?;
    guard("status", &[])
        .await?
        .says(6, &["at version 2", "guard install"])?;
    guard("install", &["--pin", &pin]).await?.says(0, &[])?;

    guard("install", &["--set", "signatures=10"])
        .await?
        .says(2, &["from 1 to 9"])?;
    guard("install", &["--set", "colour=red"])
        .await?
        .says(2, &["use one of"])?;
    let other = super::pin().to_string();
    guard("install", &["--pin", &other])
        .await?
        .says(2, &["another pin", "--replace-pin"])?;
    let replace = guard("install", &["--pin", &other, "--replace-pin"]).await?;
    replace.says(1, &["not from the pinned cluster"])?;

    for (step, code) in [("7, false", 0), ("8, true", 6)] {
        let later = format!(r#"INSERT INTO "user".migration VALUES ({step})"#);
        postgres
            .psql("test", "postgres", &later)
            .await?
            .says(0, &[])?;
        guard("status", &[]).await?.says(code, &[])?;
    }

    let unused = Ports::claim()?;
    for (url, code) in [
        (
            format!("postgres://u:secret@127.0.0.1:{}/db", unused.client()),
            6,
        ),
        (url.replace("test@", "nobody:secret@"), 1),
        ("postgres://u:secret@host:port/db".to_owned(), 2),
        ("host=x password=secret".to_owned(), 2),
    ] {
        let ran = shell.run(&["guard", "status", "--database", &url]).await?;
        ran.says(code, &["--database"])?;
        assert!(!ran.stderr.contains("secret"), "{ran:?}");
    }
    shell.cluster.unharmed()
}
