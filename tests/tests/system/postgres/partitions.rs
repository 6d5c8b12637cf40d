//! This file tests new partitions, and calls of `protect` on a table that is already protected.

use anyhow::{Result, ensure};

use super::database::{Database, NOT_ADMITTED, NOT_READY, OK, REPORT, admission, attempt, run};

/// Creates a protected table with one partition. In these scripts, `@` is the table's name.
const PARENT: &str = "CREATE TABLE @ (id int) PARTITION BY LIST (id);
    CREATE TABLE @_1 PARTITION OF @ FOR VALUES IN (1); GRANT SELECT, INSERT ON @ TO app;
    SELECT epoch_guard.protect('@', '@/{id}');";
const PROTECT: &str = "SELECT epoch_guard.protect('@', '@/{id}');";
const PARTITION_OF: &str = "CREATE TABLE @_2 PARTITION OF @ FOR VALUES IN (2);";
const CREATE: &str = "CREATE TABLE @_2 (LIKE @);";
const ATTACH: &str = "ALTER TABLE @ ATTACH PARTITION @_2 FOR VALUES IN (2);";
/// Not SQL: in a list of steps, the holder of `@/2` writes a row with a known certificate.
const WRITE: &str = "write";

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn protect_covers_new_partitions_beside_a_backup_and_a_writer() -> Result<()> {
    let db = Database::new(
        &["DROP EVENT TRIGGER epoch_guard;", PARENT, PARTITION_OF]
            .concat()
            .replace('@', "t"),
    )
    .await?;
    let triggers = "SELECT array_agg(oid ORDER BY oid) FROM pg_trigger
        WHERE tgrelid IN ('t'::regclass, 't_1'::regclass)";
    let triggers_before = db.value(triggers).await?;
    // pg_dump holds these locks until it ends.
    let backup = db.open("test", "LOCK t IN ACCESS SHARE MODE").await?;
    let write = admission("t/1", 1) + "INSERT INTO t VALUES (1)";
    let writer = db.open("app", &write).await?;

    let migration = "SET lock_timeout = '1s'; CREATE TABLE t_3 (LIKE t);
        ALTER TABLE t ATTACH PARTITION t_3 FOR VALUES IN (3); SELECT epoch_guard.protect('t', 't/{id}')";
    let migration = db.open("test", migration).await?;
    // Until the migration commits, it keeps neither readers nor that writer waiting.
    run(&writer, "INSERT INTO t VALUES (1); COMMIT").await?;
    run(&backup, "TABLE t_1; TABLE t_2").await?;
    run(&migration, "COMMIT").await?;
    run(&backup, "COMMIT").await?;

    assert_eq!(db.value(triggers).await?, triggers_before);
    for statement in ["TRUNCATE t_2", "TRUNCATE t_3", "INSERT INTO t_3 VALUES (3)"] {
        let code = attempt(&db.admin, statement).await?;
        assert_eq!(code, NOT_ADMITTED, "{statement}");
    }
    let warnings = "SELECT string_agg(problem, '; ') FROM epoch_guard.problems()
        WHERE blocks OR problem ~ 'trigger|may lack fences'";
    assert_eq!(db.value(warnings).await?, "");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn protect_replaces_triggers_that_enforce_anything_but_its_template() -> Result<()> {
    let db = Database::new(REPORT).await?;
    let reuse_name = "ALTER TABLE report RENAME id TO old_id;
        ALTER TABLE report ALTER old_id SET DEFAULT 2, ADD id int";
    let disable = "ALTER TABLE report DISABLE TRIGGER epoch_protect_insert";
    let drop = "DROP TRIGGER epoch_protect_insert ON report";
    let insert = "INSERT INTO report (id, body) VALUES (1, 'x')";
    for (change, template, scope, other_scope) in [
        ("", "r/{body}", "r/x", "r/1"),
        ("", "s/{id}", "s/1", "r/1"),
        (reuse_name, "r/{id}", "r/1", "r/2"),
        (disable, "r/{id}", "r/1", "r/2"),
        (drop, "r/{id}", "r/1", "r/2"),
    ] {
        run(&db.admin, &format!("DROP TABLE report; {REPORT}")).await?;
        let protect = format!("{change}; SELECT epoch_guard.protect('report', '{template}')");
        run(&db.admin, &protect).await?;
        for (scope, expected) in [(scope, OK), (other_scope, NOT_ADMITTED)] {
            let writer = db.open("app", &admission(scope, 1)).await?;
            let code = attempt(&writer, insert).await?;
            assert_eq!(code, expected, "{scope} after {protect}");
            run(&writer, "ROLLBACK").await?;
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn protect_refuses_a_partitions_own_template_and_waits_for_no_other_table() -> Result<()> {
    let db = Database::new(&(PARENT.replace('@', "t") + REPORT)).await?;
    let own_template = "SELECT epoch_guard.protect('t_1', 'other/{id}')";
    assert_eq!(attempt(&db.admin, own_template).await?, "ZE009");

    let unprotect = "SELECT epoch_guard.unprotect('report')";
    let migration = db.open("test", unprotect).await?;
    let add_partition = ["SET lock_timeout = '1s';", PARTITION_OF, PROTECT].concat();
    run(&db.admin, &add_partition.replace('@', "t")).await?;
    run(&migration, "COMMIT").await?;
    assert_eq!(db.alarms().await?, "");
    Ok(())
}

/// Creates the table, and runs each step in a transaction of its own. Returns the admission of the
/// holder that writes in the step `WRITE`.
async fn add_partition(db: &Database, table: &str, steps: &[&str]) -> Result<String> {
    run(&db.admin, &PARENT.replace('@', table)).await?;
    let app = db.connect("app").await?;
    let holder = admission(&format!("{table}/2"), 1);
    run(&app, &holder).await?;
    for step in steps {
        match *step {
            WRITE => {
                let write = format!("{holder} INSERT INTO {table} VALUES (2)");
                let code = attempt(&app, &write).await?;
                ensure!([OK, NOT_READY].contains(&&*code), "{code}: {steps:?}");
            }
            _ => run(&db.admin, &step.replace('@', table)).await?,
        }
    }
    Ok(holder)
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn an_empty_new_partition_asks_no_holder_for_a_proof() -> Result<()> {
    let db = Database::new("").await?;
    let app = db.connect("app").await?;
    let create_and_attach = [CREATE, ATTACH].concat();
    let mut cases = Vec::new();
    for add in [
        &[PARTITION_OF][..],
        &[CREATE, ATTACH],
        &[&create_and_attach],
    ] {
        for then in [&[WRITE][..], &[PROTECT, WRITE], &[WRITE, PROTECT]] {
            cases.push([add, then].concat());
        }
    }
    for (number, steps) in cases.iter().enumerate() {
        let table = format!("t{number}");
        let holder = add_partition(&db, &table, steps).await?;
        let rows = db.value(&format!("SELECT count(*) FROM {table}")).await?;
        assert_eq!(rows, "1", "{steps:?}");
        assert_eq!(db.alarms().await?, "", "{steps:?}");
        let other_holder = admission(&format!("{table}/1"), 1);
        assert_eq!(attempt(&app, &other_holder).await?, OK, "{steps:?}");
        assert_eq!(attempt(&app, &holder).await?, OK, "{steps:?}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_holder_that_is_already_admitted_may_write_a_new_partitions_first_row() -> Result<()> {
    let db = Database::new("").await?;
    let app = db.connect("app").await?;
    let cases = [
        &[CREATE, ATTACH][..],
        &[CREATE, ATTACH, PROTECT],
        &[PARTITION_OF],
    ];
    for (number, steps) in cases.iter().enumerate() {
        let table = format!("t{number}");
        let holder = add_partition(&db, &table, &[]).await?;
        let writer = db.open("app", &holder).await?;
        run(&db.admin, &steps.concat().replace('@', &table)).await?;
        run(&writer, &format!("INSERT INTO {table} VALUES (2); COMMIT")).await?;
        assert_eq!(attempt(&app, &holder).await?, OK, "{steps:?}");
        assert_eq!(db.alarms().await?, "", "{steps:?}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_partition_that_is_attached_with_rows_asks_for_a_proof() -> Result<()> {
    let db = Database::new("").await?;
    let app = db.connect("app").await?;
    let load = "INSERT INTO @_2 VALUES (2);";
    let at_once = [CREATE, load, ATTACH].concat();
    for (number, steps) in [
        &[CREATE, load, ATTACH][..],
        &[CREATE, load, ATTACH, PROTECT],
        // If the known certificate still passes, its row must not hide the loaded one.
        &[CREATE, load, ATTACH, WRITE],
        &[CREATE, load, ATTACH, WRITE, PROTECT],
        &[&at_once, WRITE],
    ]
    .iter()
    .enumerate()
    {
        let table = format!("t{number}");
        add_partition(&db, &table, steps).await?;
        ensure!(db.alarms().await?.contains(&table), "{steps:?}");
        let holder = admission(&format!("{table}/2"), 1);
        assert_eq!(attempt(&app, &holder).await?, NOT_READY, "{steps:?}");
    }
    Ok(())
}
