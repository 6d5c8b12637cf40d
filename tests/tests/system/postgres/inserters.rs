//! This file tests the roles that may insert into a protected table without a grant.

use anyhow::{Result, ensure};
use epoch_guard::postgres::{Schema, install_sql};
use epoch_tests::command_line::run as run_program;
use epoch_tests::postgres::{Postgres, program};
use tokio::process::Command;

use super::database::{Database, NOT_ADMITTED, OK, SUPERSEDED, admission, attempt, run};
use super::protect::expect;

const INVALID: &str = "ZE009";
const INSERT: &str = "INSERT INTO task VALUES (1)";
/// The inserter `scheduler` has the members `cron`, and `mixed`, which can also act as a writer.
const TASKS: &str = "CREATE ROLE scheduler LOGIN; CREATE ROLE other LOGIN;
    CREATE ROLE cron LOGIN IN ROLE scheduler; CREATE ROLE mixed LOGIN NOINHERIT IN ROLE scheduler, app;
    ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC;
    CREATE TABLE task (id int, state text DEFAULT 'new', UNIQUE (id, state)) PARTITION BY LIST (state);
    CREATE TABLE new_task PARTITION OF task FOR VALUES IN ('new');
    SELECT epoch_guard.protect('task', 't/{id}', inserters => ARRAY['scheduler']);
    CREATE TABLE done_task PARTITION OF task FOR VALUES IN ('done');";
const LISTED: &str = "epoch_guard.status() -> 'inserters'";
const WARNINGS: &str = "SELECT string_agg(problem, '; ') FROM epoch_guard.problems()
    WHERE problem ~ 'inserter' AND NOT blocks";

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn an_inserter_only_adds_rows_and_no_worker_brings_one_back() -> Result<()> {
    let db = Database::new(TASKS).await?;
    only_adds_rows(&db).await?;
    no_worker_brings_a_row_back(&db).await
}

async fn only_adds_rows(db: &Database) -> Result<()> {
    let upsert = format!("{INSERT} ON CONFLICT (id, state) DO");
    let (skip, update) = (
        format!("{upsert} NOTHING"),
        format!("{upsert} UPDATE SET id = 1"),
    );
    let mut cases = vec![
        ("INSERT INTO done_task VALUES (2, 'done')", OK),
        ("INSERT INTO task VALUES (NULL)", NOT_ADMITTED),
        (&skip, OK),
        (&update, NOT_ADMITTED),
        ("UPDATE task SET id = 2", NOT_ADMITTED),
        // This moves the row to another partition.
        ("UPDATE task SET state = 'done'", NOT_ADMITTED),
        ("DELETE FROM task", NOT_ADMITTED),
        ("TRUNCATE task", NOT_ADMITTED),
    ];
    let merge = "MERGE INTO task USING generate_series(1, 2) n ON id = n WHEN";
    let (add, delete) = (
        format!("{merge} NOT MATCHED THEN INSERT VALUES (n)"),
        format!("{merge} MATCHED THEN DELETE"),
    );
    let has_merge = "current_setting('server_version_num')::int >= 150000";
    if db.value(has_merge).await? == "true" {
        cases.extend([(&*add, OK), (&*delete, NOT_ADMITTED)]);
    }
    expect(&db.postgres, "scheduler", INSERT, &cases).await?;
    expect(&db.postgres, "other", "", &[(INSERT, NOT_ADMITTED)]).await?;

    let copy = "\\connect db cron\nCOPY task (id) FROM STDIN;\n1\n2\n\\.\n";
    db.postgres.sql("db", copy).await?;
    // The rows have passed the triggers, so no grant needs a proof.
    assert_eq!(db.alarms().await?, "");
    Ok(())
}

async fn no_worker_brings_a_row_back(db: &Database) -> Result<()> {
    let enqueue = format!(
        "CREATE FUNCTION enqueue() RETURNS void LANGUAGE sql SECURITY DEFINER AS '{INSERT}';
        ALTER FUNCTION enqueue OWNER TO scheduler"
    );
    run(&db.admin, &enqueue).await?;
    let (replaced, successor) = (admission("t/1", 1), admission("t/1", 2));
    let finish = format!("{replaced} {successor} DELETE FROM task WHERE id = 1");
    run(&db.connect("app").await?, &finish).await?;

    let as_inserter = format!("SET ROLE scheduler; {INSERT}");
    let admitted = format!("SET ROLE app; {successor} {INSERT}");
    let in_other_scope = format!("SET ROLE app; {} {INSERT}", admission("t/2", 1));
    let cases = [
        (INSERT, NOT_ADMITTED),
        (&as_inserter, NOT_ADMITTED),
        ("SELECT enqueue()", NOT_ADMITTED),
        (&in_other_scope, NOT_ADMITTED),
        (&admitted, OK),
    ];
    for login in ["mixed", "test"] {
        expect(&db.postgres, login, "", &cases).await?;
    }
    expect(&db.postgres, "app", "", &cases[2..]).await?;

    let worker = db.open("mixed", "SET ROLE app; SAVEPOINT s").await?;
    assert_eq!(attempt(&worker, &replaced).await?, SUPERSEDED);
    let retry = format!("ROLLBACK TO s; {as_inserter}");
    let refused = worker.batch_execute(&retry).await.unwrap_err();
    ensure!(format!("{refused:?}").contains("because it can call admit()"));

    // An open connection stops being an inserter as soon as its role becomes a writer.
    let cron = db.connect("cron").await?;
    run(&cron, "INSERT INTO task VALUES (3)").await?;
    run(&db.admin, "SELECT epoch_guard.allow('scheduler')").await?;
    assert_eq!(attempt(&cron, INSERT).await?, NOT_ADMITTED);
    ensure!(db.value(WARNINGS).await?.contains("it can call admit()"));
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn inserters_change_only_when_protect_names_them() -> Result<()> {
    let released = "CREATE TABLE log (name text); GRANT INSERT ON log TO PUBLIC;
        SELECT epoch_guard.protect('log', 'l/{name}')";
    let db = Database::at_version(21, Postgres::start().await?, released).await?;
    let upgrade = format!("{} {TASKS}", install_sql(&Schema::default()));
    db.postgres.sql("db", &upgrade).await?;
    unsafe_or_unclear_arguments_are_refused(&db).await?;

    let trigger = "SELECT min(oid) FROM pg_trigger WHERE tgrelid = 'task'::regclass";
    let before = db.value(trigger).await?;
    let protect =
        |inserters| format!("SELECT epoch_guard.protect('task', 't/{{id}}', {inserters})");
    run(&db.admin, &protect("'{scheduler, scheduler}'")).await?;
    assert_eq!(db.value(trigger).await?, before);
    run(&db.admin, &protect("'{other}'")).await?;
    expect(&db.postgres, "other", "", &[(INSERT, OK)]).await?;
    expect(&db.postgres, "scheduler", "", &[(INSERT, NOT_ADMITTED)]).await?;
    run(&db.admin, &protect("'{}'")).await?;
    expect(&db.postgres, "other", "", &[(INSERT, NOT_ADMITTED)]).await?;
    assert_eq!(db.value(LISTED).await?, "{}");

    an_odd_name_reaches_heirs_and_dumps(&db).await
}

async fn unsafe_or_unclear_arguments_are_refused(db: &Database) -> Result<()> {
    for (table, inserters, why) in [
        ("task", "", "add inserters => '{scheduler}' to keep them"),
        ("task", ", NULL", "is NULL"),
        ("task", ", '{NULL}'", "is not a role"),
        ("task", ", '{other, Scheduler}'", "is not a role"),
        ("task", ", '{PUBLIC}'", "includes the workers"),
        ("task", ", '{test}'", "is a superuser"),
        ("task", ", '{app}'", "can call admit()"),
        ("task", ", '{mixed}'", "can call admit()"),
        ("task", ", '{guard_owner}'", "can call admit()"),
        ("new_task", ", '{other}'", "the inserters of its parent"),
    ] {
        let protect = format!("SELECT epoch_guard.protect('{table}', 't/{{id}}'{inserters})");
        let refused = db.admin.batch_execute(&protect).await.err();
        let refused = format!("{refused:?}");
        ensure!(refused.contains(why), "{protect}: {refused}");
    }
    Ok(())
}

async fn an_odd_name_reaches_heirs_and_dumps(db: &Database) -> Result<()> {
    let setup = r#"CREATE ROLE "It's ""a"", \ new.id)" ROLE other;
        SELECT epoch_guard.protect('log', 'l/{name}', ARRAY[$$It's "a", \ new.id)$$]);
        CREATE TABLE heir () INHERITS (log)"#;
    run(&db.admin, setup).await?;
    let name = r#"["It's \"a\", \\ new.id)"]"#;
    let listed = format!(r#"{{"public.log": {name}, "public.heir": {name}}}"#);
    assert_eq!(db.value(LISTED).await?, listed);
    let template = "epoch_guard.status() #>> '{tables, public.log}'";
    assert_eq!(db.value(template).await?, "l/{name}");
    let insert = "INSERT INTO heir VALUES ('a')";
    let too_long = "INSERT INTO log VALUES (repeat('a', 511))";
    let cases = [(insert, OK), (too_long, INVALID)];
    expect(&db.postgres, "other", "", &cases).await?;

    // An override records its scopes, also if its login is an inserter.
    run(&db.admin, "SELECT epoch_guard.allow_override('other')").await?;
    let overridden = format!("SELECT epoch_guard.override('load'); {insert}");
    run(&db.connect("other").await?, &overridden).await?;
    let fences = "SELECT scope FROM epoch_guard.fences";
    assert_eq!(db.value(fences).await?, "l/a");

    assert_eq!(db.value(WARNINGS).await?, "");
    let rename = r#"ALTER ROLE "It's ""a"", \ new.id)" RENAME TO plain"#;
    run(&db.admin, rename).await?;
    expect(&db.postgres, "other", "", &[(insert, NOT_ADMITTED)]).await?;
    ensure!(db.value(WARNINGS).await?.contains("it is not a role"));

    let mut dump = Command::new(program("pg_dump"));
    let dump = run_program(dump.arg(db.postgres.url("test", "db"))).await?;
    db.postgres.sql("postgres", &dump.stdout).await?;
    let select = format!("SELECT {LISTED}");
    assert_eq!(db.postgres.sql("postgres", &select).await?.trim(), listed);
    Ok(())
}
