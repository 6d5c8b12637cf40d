//! `epochctl drill run resource` passes the recipes and our own guards, and names the mistake of
//! each wrong resource. All run on real stores.
//!
//! `EPOCHD_RESOURCE_RUNS` sets how often each resource is drilled.

mod project;
mod recipe;
mod store;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_tests::clock;
use epoch_tests::cluster::array;
use epoch_tests::command_line::{ProcessOutput, Subprocess, run_long};
use epoch_tests::postgres::Postgres;
use epoch_tests::setting::setting;
use serde_json::Value;
use tokio::process::Command;

use self::project::Project;
use self::store::{Kind, Store};

const QUESTIONS: usize = 5;

/// Makes the scripts' drills print JSON, and start the server under test.
const PRELUDE: &str = r#"epochctl() { "$EPOCHCTL_BIN" "$@" -o json --epochd "$EPOCHD_BIN"; }"#;

/// Plain `psql` delivers no trust bundles by itself, so each write imports them first.
const POSTGRES: &str = r#"
cat > begin.sql <<'SQL'
\set chain `cat "$EPOCH_BUNDLE_FILE"`
\getenv certificate DRILL_CERTIFICATE
\getenv key DRILL_KEY
\getenv value DRILL_VALUE
SELECT FROM epoch_guard.import_bundles(:'chain');
SQL
cat > write.sql <<'SQL'
BEGIN;
SELECT FROM epoch_guard.admit(:'certificate', 'reports/' || :'key');
INSERT INTO report VALUES (:'key', :'value') ON CONFLICT (id) DO UPDATE SET body = excluded.body;
COMMIT;
SQL
echo "SELECT FROM epoch_guard.advance(:'certificate', 'reports/' || :'key');" > barrier.sql
echo "SELECT body FROM report WHERE id = :'key';" > read.sql
cat > table.sql <<'SQL'
DROP TABLE IF EXISTS report;
CREATE TABLE report (id text PRIMARY KEY, body text);
GRANT SELECT, INSERT, UPDATE ON report TO app;
SELECT epoch_guard.protect('report', 'reports/{id}');
SQL
export PGCLIENTENCODING=UTF8
psql='psql -XAtq -v ON_ERROR_STOP=1'
epochctl drill run resource --prefix reports/ \
  --start-command "epochctl guard install --database $ADMIN_URL --writer app \
    --replace-pin --pin \$EPOCH_PIN && $psql $ADMIN_URL -f table.sql" \
  --write-command "$psql $DATABASE_URL -f begin.sql -f write.sql" \
  --barrier-command "$psql $DATABASE_URL -f begin.sql -f barrier.sql" \
  --read-command "$psql $DATABASE_URL -v key=\"\$DRILL_KEY\" -f read.sql"
"#;

const FOLDER: &str = r#"
export STORE=file://$(mktemp -d "$PWD/store.XXXXXX")
grant='--scope "$DRILL_SCOPE" --certificate "$DRILL_CERTIFICATE" --pin "$EPOCH_PIN"'
epochctl drill run resource --prefix reports/ \
  --write-command 'echo "$DRILL_VALUE" | epochctl object put "$STORE" note - '"$grant" \
  --barrier-command 'epochctl object advance "$STORE" '"$grant" \
  --read-command 'epochctl object get "$STORE" note --scope "$DRILL_SCOPE"'
"#;

/// Checks that the drill names `mistake` and no other, or without one, that every question passed.
fn check_verdict(ran: &ProcessOutput, mistake: Option<&str>) -> Result<()> {
    let result = ran.json()?;
    let drill = &result["drills"][0];
    let questions = array(drill, "questions")?;
    let mut named = BTreeSet::new();
    for question in questions {
        named.extend(array(question, "mistakes")?.iter().map(Value::as_str));
    }
    let passed = questions
        .iter()
        .filter(|question| question["verdict"] == "passed");
    let is_right = named.into_iter().eq(mistake.map(Some))
        && (passed.count() == QUESTIONS) == mistake.is_none()
        && result["passed"] == mistake.is_none();
    ensure!(
        is_right,
        "{}: {} {}",
        result["report"],
        drill["questions"],
        drill["checks"]
    );
    ran.exits(mistake.is_some().into(), &[])
}

/// Runs the drill in `script` as often as the environment says. Every run must judge rightly.
async fn drill(
    name: &str,
    mut project: Project,
    script: &str,
    mistake: Option<&str>,
) -> Result<()> {
    let runs = setting("EPOCHD_RESOURCE_RUNS", 1)?;
    let mut times = Vec::new();
    let mut failures = Vec::new();
    for _ in 0..runs {
        let began = clock::boot();
        let ran = run_long(&mut project.bash(&format!("{PRELUDE}\n{script}"))?).await?;
        times.push(clock::since(began));
        failures.extend(
            check_verdict(&ran, mistake)
                .err()
                .map(|error| error.to_string()),
        );
    }
    times.sort();
    let seconds = |index| times.get(index).map_or(0.0, Duration::as_secs_f64);
    println!(
        "{name}: {}/{runs} judged rightly; median {:.1} s, longest {:.1} s",
        times.len() - failures.len(),
        seconds(times.len() / 2),
        seconds(times.len().saturating_sub(1)),
    );
    if !failures.is_empty() {
        project.keep();
    }
    ensure!(
        failures.is_empty(),
        "reports are in {:?}:\n{}",
        project.path(),
        failures.join("\n")
    );
    Ok(())
}

async fn recipe_passes(name: &str, kind: Kind) -> Result<()> {
    let store = Store::start(kind).await?;
    let script = [recipe::drill_function()?, recipe::drill_call(kind)?].concat();
    drill(name, Project::on(&store).await?, &script, None).await
}

async fn is_diagnosed(mistake: &str, kind: Kind) -> Result<()> {
    let store = Store::start(kind).await?;
    let mut project = Project::on(&store).await?;
    project.export("MISTAKE", &mistake);
    let call = "drill 'uvicorn wrong_resource:app --port 8025'";
    let script = [recipe::drill_function()?, call].concat();
    drill(mistake, project, &script, Some(mistake)).await
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, mysql): run scripts/test slow"]
    async fn the_mysql_recipe_passes() -> Result<()> {
        recipe_passes("MySQL", Kind::Mysql).await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, mongodb): run scripts/test slow"]
    async fn the_mongodb_recipe_passes() -> Result<()> {
        recipe_passes("MongoDB", Kind::Mongodb).await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, valkey): run scripts/test slow"]
    async fn the_valkey_recipe_passes() -> Result<()> {
        recipe_passes("Valkey", Kind::Valkey).await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, mysql): run scripts/test slow"]
    async fn a_right_resource_passes_beside_two_busy_loops() -> Result<()> {
        let spin = || Subprocess::spawn(Command::new("sh").args(["-c", "while :; do :; done"]));
        let _loops = [spin()?, spin()?];
        recipe_passes("MySQL beside two busy loops", Kind::Mysql).await
    }

    #[tokio::test]
    #[ignore = "needs tools (postgres): run scripts/test slow"]
    async fn the_postgres_guard_passes() -> Result<()> {
        let postgres = Postgres::start().await?;
        postgres.sql("postgres", "CREATE ROLE app LOGIN").await?;
        let mut project = Project::empty()?;
        project.export("ADMIN_URL", &postgres.url("test", "postgres"));
        project.export("DATABASE_URL", &postgres.url("app", "postgres"));
        drill("the PostgreSQL guard", project, POSTGRES, None).await
    }

    #[tokio::test]
    #[ignore = "takes long: run scripts/test slow"]
    async fn the_guard_of_a_folder_passes() -> Result<()> {
        drill("the guard of a folder", Project::empty()?, FOLDER, None).await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, mysql): run scripts/test slow"]
    async fn the_mysql_recipe_serves_workers_and_survives_a_crash() -> Result<()> {
        recipe::serves_and_keeps_its_fences(Kind::Mysql, "innodb_flush_log_at_trx_commit").await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, mongodb): run scripts/test slow"]
    async fn the_mongodb_recipe_serves_workers_and_survives_a_crash() -> Result<()> {
        recipe::serves_and_keeps_its_fences(Kind::Mongodb, "start it with --replSet").await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, valkey): run scripts/test slow"]
    async fn the_valkey_recipe_serves_workers_and_survives_a_crash() -> Result<()> {
        recipe::serves_and_keeps_its_fences(Kind::Valkey, "set appendfsync to always").await
    }

    /// Each test has the name of the mistake that the drill must find.
    mod wrong {
        use super::*;

        macro_rules! on_mysql {
            ($($test:ident,)*) => {
                $(#[tokio::test]
                #[ignore = "needs tools (shell, python, node, mysql): run scripts/test slow"]
                async fn $test() -> Result<()> {
                    is_diagnosed(&stringify!($test).replace('_', "-"), Kind::Mysql).await
                })*
            };
        }

        on_mysql! {
            no_fence,
            no_signature_check,
            scope_from_certificate,
            check_before_transaction,
            no_lock_at_first_write,
            equal_epochs_refused,
            merged_scopes,
        }

        #[tokio::test]
        #[ignore = "needs tools (shell, python, node, valkey): run scripts/test slow"]
        async fn rounded_epoch() -> Result<()> {
            is_diagnosed("rounded-epoch", Kind::Valkey).await
        }
    }
}
