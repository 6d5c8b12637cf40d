//! This file tests tables that take a protected name, lose their triggers, or join a protected table,
//! both with the guard's event trigger and without it.

use anyhow::{Result, ensure};
use epoch_guard::postgres::{Schema, install_sql};
use epoch_tests::command_line;
use epoch_tests::postgres::{Postgres, program};
use tokio::process::Command;

use super::database::{Database, NOT_ADMITTED, NOT_READY, OK, REPORT, admission, attempt, run};
use super::refusal;

const WITHOUT_EVENT_TRIGGER: &str = "DROP EVENT TRIGGER epoch_guard;";
const GRANTS: &str = "ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO app;";
const PROTECT: &str = "SELECT epoch_guard.protect('report', 'r/{id}')";
const INSERT: &str = "INSERT INTO report VALUES (1)";
const STEP: &str =
    r#"(upgrade step "Protect a table that replaces another" in the changelog of 0.3.0)"#;

/// The ways in which an unprotected table gets the name `public.report`.
const SWAPS: [&str; 7] = [
    "CREATE TABLE new (LIKE report); ALTER TABLE report RENAME TO old; ALTER TABLE new RENAME TO report",
    "CREATE TABLE new (LIKE report); DROP TABLE report; ALTER INDEX new RENAME TO report",
    "DROP TABLE report; CREATE TABLE report (id int)",
    "ALTER TABLE report RENAME TO old; CREATE TABLE report AS TABLE old",
    "CREATE TABLE staging.report (LIKE report); DROP TABLE report; ALTER TABLE staging.report SET SCHEMA public",
    "CREATE TABLE staging.report (LIKE report); ALTER SCHEMA public RENAME TO old;
        ALTER SCHEMA staging RENAME TO public",
    "DROP TABLE report; CREATE TABLE report (id int) PARTITION BY LIST (id);
        CREATE TABLE part PARTITION OF report DEFAULT",
];
const RESET: &str = "DROP SCHEMA IF EXISTS public, staging, old CASCADE;
    CREATE SCHEMA public; CREATE SCHEMA staging; GRANT USAGE ON SCHEMA public, staging TO app;";

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_table_that_takes_a_protected_name_refuses_writes_until_it_is_protected() -> Result<()> {
    let db = Database::new(GRANTS).await?;
    let (app, holder) = (db.connect("app").await?, admission("r/1", 1));
    let write = format!("{holder} {INSERT}");
    for swap in SWAPS {
        run(&db.admin, &format!("{RESET} {REPORT} {holder} {swap}")).await?;
        for (client, sql) in [(&app, INSERT), (&db.admin, INSERT), (&app, &*write)] {
            let refused = refusal(client.batch_execute(sql).await)?;
            ensure!(
                refused.is_some_and(|it| it.next_step.ends_with(STEP)),
                "{swap}"
            );
        }
        assert_eq!(attempt(&app, "TRUNCATE report").await?, NOT_ADMITTED);
        ensure!(db.alarms().await?.contains("has taken the name"), "{swap}");
        // The writers of other tables go on.
        assert_eq!(attempt(&app, &holder).await?, OK, "{swap}");

        // The refused rows have left pages behind, which would count as rows that have arrived.
        run(&db.admin, "VACUUM FULL report").await?;
        run(&db.admin, PROTECT).await?;
        assert_eq!(attempt(&app, INSERT).await?, NOT_ADMITTED, "{swap}");
        assert_eq!(attempt(&app, &write).await?, OK, "{swap}");
    }
    let intended = format!("{}; SELECT epoch_guard.unprotect('report')", SWAPS[2]);
    run(&db.admin, &intended).await?;
    run(&db.admin, "ALTER TABLE report ADD more int").await?;
    assert_eq!(attempt(&app, INSERT).await?, OK);
    Ok(())
}

/// After each change, the guard must refuse every admission, until the table is protected again.
async fn stops_admissions(db: &Database, changes: &[&str]) -> Result<()> {
    let app = db.connect("app").await?;
    for (epoch, change) in (1..).zip(changes) {
        let known = admission("other", epoch);
        run(&db.admin, &format!("{RESET} {REPORT}")).await?;
        run(&app, &known).await?;
        run(&db.admin, change).await?;
        let with_intent = known.replace("');", "', 'intent');");
        let at_once = known.replace("admit(", "admit_at_once(");
        // A barrier passes, and must not open the fast path for its certificate.
        let new = admission("new", epoch);
        run(&app, &new.replace("admit(", "advance(")).await?;
        for sql in [&known, &with_intent, &new] {
            let refused = refusal(app.batch_execute(sql).await)?;
            ensure!(
                refused.is_some_and(|it| it.next_step.ends_with(STEP)),
                "{change}"
            );
        }
        assert_eq!(app.execute(&*at_once, &[]).await?, 0, "{change}");
        ensure!(!db.alarms().await?.is_empty(), "{change}");
        run(&db.admin, PROTECT).await?;
        run(&app, &format!("{known} {new}")).await?;
    }
    Ok(())
}

const LOSSES: [&str; 3] = [
    "ALTER TABLE report DISABLE TRIGGER USER",
    "ALTER TABLE report ENABLE REPLICA TRIGGER epoch_protect_delete",
    "DROP TRIGGER epoch_protect_insert ON report",
];

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn no_write_is_admitted_while_a_trigger_is_disabled_or_dropped() -> Result<()> {
    stops_admissions(&Database::new("").await?, &LOSSES).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn without_the_event_trigger_no_write_is_admitted_after_a_swap() -> Result<()> {
    let db = Database::new(WITHOUT_EVENT_TRIGGER).await?;
    stops_admissions(&db, &[&SWAPS[..], &LOSSES].concat()).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_swap_of_two_protected_tables_stops_no_writer() -> Result<()> {
    for setup in ["", WITHOUT_EVENT_TRIGGER] {
        let db = Database::new(&format!("{setup} {GRANTS} {REPORT}")).await?;
        let app = db.connect("app").await?;
        let write = admission("r/1", 1) + INSERT;
        for step in [
            "CREATE TABLE new (LIKE report); SELECT epoch_guard.protect('new', 'r/{id}')",
            "SELECT epoch_guard.override('migration'); INSERT INTO new TABLE report",
            "ALTER TABLE report RENAME TO old; ALTER TABLE new RENAME TO report",
            "DROP TABLE old",
        ] {
            run(&app, &write).await?;
            run(&db.admin, step).await?;
            assert_eq!(attempt(&app, INSERT).await?, NOT_ADMITTED, "{step}");
        }
        run(&app, &write).await?;
        assert_eq!(db.alarms().await?, "");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_new_partition_or_heir_refuses_bare_writes_and_truncate() -> Result<()> {
    // The tables' owner is no superuser, and has no privilege on the guard.
    let owner =
        "CREATE ROLE migrator LOGIN; GRANT CREATE ON SCHEMA public TO migrator; SET ROLE migrator;";
    let parent = "CREATE TABLE t (id int) PARTITION BY LIST (id); SELECT epoch_guard.protect('t', 't/{id}');";
    let db = Database::new(&format!("{owner} {GRANTS} {REPORT} {parent}")).await?;
    let (migrator, app) = (db.connect("migrator").await?, db.connect("app").await?);
    for (id, add) in (1..).zip([
        "CREATE TABLE t_1 PARTITION OF t FOR VALUES IN (1)",
        "CREATE TABLE t_2 (LIKE t); ALTER TABLE t ATTACH PARTITION t_2 FOR VALUES IN (2)",
        "CREATE TABLE mid (LIKE t) PARTITION BY LIST (id); CREATE TABLE t_3 PARTITION OF mid DEFAULT;
            ALTER TABLE t ATTACH PARTITION mid FOR VALUES IN (3)",
        "CREATE TABLE t_4 () INHERITS (report)",
        "CREATE TABLE t_5 (LIKE report); ALTER TABLE t_5 INHERIT report",
    ]) {
        run(&migrator, add).await?;
        assert_eq!(db.alarms().await?, "", "{add}");
        let insert = format!("INSERT INTO t_{id} VALUES ({id})");
        let admissions = admission(&format!("t/{id}"), 1) + &admission(&format!("r/{id}"), 1);
        run(&app, &(admissions + &insert)).await?;
        for bare in [insert, format!("TRUNCATE t_{id}")] {
            assert_eq!(attempt(&app, &bare).await?, NOT_ADMITTED, "{bare}");
        }
    }

    // Without the event trigger, only the status can tell.
    run(&db.admin, WITHOUT_EVENT_TRIGGER).await?;
    run(&migrator, "CREATE TABLE t_6 PARTITION OF t DEFAULT").await?;
    ensure!(db.alarms().await?.contains("TRUNCATE the new partition"));
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_tables_dump_is_restored_whole_over_the_table() -> Result<()> {
    let db = Database::new(&format!(
        "{REPORT} BEGIN; {} {INSERT}; COMMIT",
        admission("r/1", 1)
    ))
    .await?;
    let mut dump = Command::new(program("pg_dump"));
    dump.args(["--clean", "--table=report"]);
    let dump = command_line::run(dump.arg(db.postgres.url("test", "db"))).await?;
    db.postgres.sql("db", &dump.stdout).await?;
    assert_eq!(db.value("SELECT count(*) FROM report").await?, "1");
    assert_eq!(attempt(&db.admin, INSERT).await?, NOT_ADMITTED);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn an_install_adds_no_event_trigger_that_would_give_a_role_new_rights() -> Result<()> {
    let postgres = Postgres::start().await?;
    let roles = "CREATE ROLE keeper LOGIN; CREATE ROLE admin LOGIN SUPERUSER; CREATE ROLE no_login;
        CREATE DATABASE db OWNER keeper; GRANT CREATE ON DATABASE db TO no_login";
    postgres.sql("postgres", roles).await?;
    let install = install_sql(&Schema::default());
    let automatic = "CALL epoch_guard.add_event_trigger(is_automatic => true)";
    let explicit = "CALL epoch_guard.add_event_trigger()";
    let anew = "DROP SCHEMA epoch_guard CASCADE;";
    let keepers_schema = "CREATE SCHEMA epoch_guard AUTHORIZATION keeper;";
    let give = |role| format!("ALTER SCHEMA epoch_guard OWNER TO {role}");
    let demote = "ALTER ROLE admin NOSUPERUSER; SET ROLE admin;";
    let state = "SELECT epoch_guard.status() -> 'event_trigger',
        EXISTS (SELECT FROM epoch_guard.problems() WHERE blocks AND problem ~ 'event trigger')";
    for (step, (sql, has_trigger_and_error)) in (1..).zip([
        (format!("SET ROLE keeper; {install} {automatic}"), "false|f"),
        (automatic.to_owned(), "false|f"),
        (explicit.to_owned(), "true|f"),
        (format!("{anew} {keepers_schema} {install}"), "false|f"),
        (format!("{anew} SET ROLE no_login; {install}"), "true|f"),
        ("GRANT no_login TO keeper".to_owned(), "true|t"),
        (format!("{anew} SET ROLE no_login; {install}"), "false|f"),
        (format!("{anew} SET ROLE admin; {install}"), "true|f"),
        (give("keeper"), "true|t"),
        (give("admin"), "true|f"),
        (format!("{demote} {automatic}"), "true|t"),
        (
            format!("DROP EVENT TRIGGER epoch_guard; {explicit}"),
            "true|f",
        ),
    ]) {
        postgres.sql("db", &sql).await?;
        let found = postgres.sql("db", state).await?;
        assert_eq!(found.trim(), has_trigger_and_error, "step {step}");
    }
    let removal = format!("SET ROLE admin; {anew} RESET ROLE; CREATE TABLE t ()");
    postgres.sql("db", &removal).await.map(drop)
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_view_with_a_protected_name_must_not_pass_writes_to_an_unprotected_table() -> Result<()> {
    let server = "CREATE FOREIGN DATA WRAPPER w; CREATE SERVER s FOREIGN DATA WRAPPER w;";
    let tables = "ALTER TABLE report RENAME TO kept; CREATE TABLE bare (LIKE kept);
        CREATE VIEW between_them AS TABLE bare";
    for setup in ["", WITHOUT_EVENT_TRIGGER] {
        let db = Database::new(&format!("{setup} {server} {REPORT} {tables}")).await?;
        let (app, known) = (db.connect("app").await?, admission("r/1", 1));
        for (kind, query, expected) in [
            ("VIEW", "AS TABLE kept", OK),
            ("VIEW", "AS SELECT DISTINCT id FROM bare", OK),
            ("VIEW", "AS TABLE bare", NOT_READY),
            ("VIEW", "AS TABLE between_them", NOT_READY),
            ("FOREIGN TABLE", "(id int) SERVER s", NOT_READY),
        ] {
            run(&app, &known).await?;
            run(&db.admin, &format!("CREATE {kind} report {query}")).await?;
            assert_eq!(attempt(&app, &known).await?, expected, "{query}");
            assert_eq!(db.alarms().await?.is_empty(), expected == OK, "{query}");
            run(&db.admin, &format!("DROP {kind} report")).await?;
        }
        let intended = "CREATE VIEW report AS TABLE bare; SELECT epoch_guard.unprotect('report')";
        run(&db.admin, intended).await?;
        run(&app, &known).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_new_name_of_a_renamed_table_is_protected_too() -> Result<()> {
    for setup in ["", WITHOUT_EVENT_TRIGGER] {
        let db = Database::new(&format!("{setup} {REPORT}")).await?;
        run(&db.admin, "ALTER TABLE report RENAME TO renamed").await?;
        if setup == WITHOUT_EVENT_TRIGGER {
            run(&db.connect("app").await?, &admission("r/1", 1)).await?;
        }
        let rebuild = "DROP TABLE renamed; CREATE TABLE renamed (id int)";
        run(&db.admin, rebuild).await?;
        let write = admission("r/1", 1) + "INSERT INTO renamed VALUES (1)";
        assert_eq!(attempt(&db.admin, &write).await?, NOT_READY);
        ensure!(db.alarms().await?.contains("renamed has taken the name"));
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn an_upgrade_notices_a_swap_under_the_last_release() -> Result<()> {
    let known = admission("r/1", 1);
    let setup = format!("{REPORT} {known} {}", SWAPS[0]);
    let db = Database::at_version(21, Postgres::start().await?, &setup).await?;
    run(&db.admin, &known).await?;
    run(&db.admin, &install_sql(&Schema::default())).await?;
    assert_eq!(attempt(&db.admin, &known).await?, NOT_READY);
    run(&db.admin, PROTECT).await?;
    run(&db.admin, &(known + INSERT)).await
}
