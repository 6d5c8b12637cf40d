//! This file tests the two commands that an operator runs regularly: `guard status` after an online
//! schema change, and `guard install` from cron.

use anyhow::{Result, ensure};

use super::command_line::installed;

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn after_a_swap_by_rename_the_status_fails_until_the_owner_decides() -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    let database = format!("--database {}", postgres.url("test", "db"));
    let swap = "CREATE TABLE shadow (LIKE report);
        BEGIN; ALTER TABLE report RENAME TO former; ALTER TABLE shadow RENAME TO report; COMMIT";
    for (change, code) in [
        (swap, 1),
        ("DROP TABLE former", 1),
        ("SELECT epoch_guard.protect('report', 'r/{id}')", 0),
        (swap, 1),
        ("SELECT epoch_guard.unprotect('report')", 0),
        (
            "ALTER TABLE former RENAME TO again; SELECT epoch_guard.protect('again', 'r/{id}');
            ALTER TABLE again RENAME TO former; CREATE TABLE again (LIKE report)",
            1,
        ),
    ] {
        postgres.sql("db", change).await?;
        // The install that cron runs must not make the guard forget the swap.
        for command in ["status", "install", "status"] {
            let shown = shell.run(format!("guard {command} {database}")).await?;
            assert_eq!(shown.code, Some(code), "{change}: {command}: {shown:?}");
        }
        let problems = "SELECT problem FROM epoch_guard.problems() WHERE blocks";
        let problems = postgres.sql("db", problems).await?;
        assert_eq!(
            problems.contains("has taken the name"),
            code == 1,
            "{problems}"
        );
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_status_warns_of_a_table_whose_new_name_it_has_not_recorded() -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    // The event trigger would record each new name at once.
    postgres.sql("db", "DROP EVENT TRIGGER epoch_guard").await?;
    let warned = async |change: &str| {
        postgres.sql("db", change).await?;
        let problems = "SELECT problem FROM epoch_guard.problems() WHERE problem ~ 'renamed'";
        postgres.sql("db", problems).await
    };
    let shadow =
        "CREATE TABLE shadow (LIKE report); SELECT epoch_guard.protect('shadow', 'r/{id}');";
    for change in [
        &format!("{shadow} ALTER TABLE shadow RENAME TO draft"),
        "ALTER TABLE draft RENAME TO former; CREATE TABLE draft (LIKE report)",
        "DROP TABLE former",
        // A writer's first row in a partition calls this.
        "SELECT epoch_guard.note_tables()",
    ] {
        ensure!(warned(change).await?.contains("public.shadow"), "{change}");
    }
    let install = format!("guard install --database {}", postgres.url("test", "db"));
    shell.json(install).await?;
    // A swap of two protected tables leaves no doubt.
    for change in [
        shadow,
        "ALTER TABLE report RENAME TO former; ALTER TABLE shadow RENAME TO report",
        "DROP TABLE former",
    ] {
        assert_eq!(warned(change).await?, "", "{change}");
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn an_install_that_changes_nothing_sends_no_ddl() -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    let audit = "CREATE ROLE gateway LOGIN; CREATE ROLE person LOGIN; CREATE TABLE ddl (tag text);
        CREATE FUNCTION log_ddl() RETURNS event_trigger SECURITY DEFINER LANGUAGE plpgsql
            AS 'BEGIN INSERT INTO public.ddl VALUES (tg_tag); END';
        CREATE EVENT TRIGGER log_ddl ON ddl_command_start EXECUTE FUNCTION log_ddl()";
    postgres.sql("db", audit).await?;
    let (url, pin) = (postgres.url("test", "db"), shell.cluster.pin()?);
    let ddl_of_install = async |flags: &str| {
        let install = format!("guard install --database {url} {flags}");
        shell.json(install).await?;
        postgres.sql("db", "DELETE FROM ddl RETURNING tag").await
    };
    let roles = "--owner owner --writer app --gateway gateway --maintainer person";
    let flags = format!("--pin {pin} {roles} --set patience=5s");
    ensure!(ddl_of_install(&flags).await?.contains("GRANT"));
    assert_eq!(ddl_of_install("").await?, "");
    assert_eq!(ddl_of_install(&flags).await?, "");
    shell.cluster.unharmed()
}
