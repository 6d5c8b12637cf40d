//! `epochctl drill run resource` passes the recipes and our own guards, and names the mistake of
//! each wrong resource. All run on real stores.
//!
//! `EPOCHD_RESOURCE_RUNS` sets how often each resource is drilled.

mod expected;
mod project;
mod recipe;
mod store;

use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_tests::clock;
use epoch_tests::command_line::{Subprocess, run_long};
use epoch_tests::postgres::Postgres;
use epoch_tests::setting::setting;
use tokio::process::Command;

use self::expected::Expected;
use self::project::Project;
use self::store::{Kind, Store};

/// Makes the scripts' drills print JSON, and start the server under test.
const PRELUDE: &str =
    r#"epochctl() { "$EPOCHCTL_BIN" "$@" -o json --epochd "$EPOCHD_BIN" ${FLAGS:-}; }"#;

/// Makes the drill's nodes ignore its request to set their clocks back.
const TRUE_CLOCKS: &str = r#"
printf '#!/bin/sh\nunset EPOCHD_BEND_CLOCK\nexec "%s" "$@"\n' "$EPOCHD_BIN" > true-clock
chmod +x true-clock
EPOCHD_BIN=$PWD/true-clock
"#;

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
epochctl drill run resource --prefix reports/ --no-service \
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

/// Runs the drill in `script` as often as the environment says. Every run must judge rightly.
async fn drill(
    name: &str,
    mut project: Project,
    script: &str,
    expected: Expected<'_>,
) -> Result<()> {
    let runs = setting("EPOCHD_RESOURCE_RUNS", 1)?;
    let mut times = Vec::new();
    let mut failures = Vec::new();
    for _ in 0..runs {
        let began = clock::boot();
        let ran = run_long(&mut project.bash(&format!("{PRELUDE}\n{script}"))?).await?;
        times.push(clock::since(began));
        failures.extend(expected.check(&ran).err().map(|error| error.to_string()));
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
    drill(name, Project::on(&store).await?, &script, Expected::Passed).await
}

/// Drills the Valkey recipe with a function of `changed_recipe.py`. `edit` changes the script.
async fn with_change(
    change: &str,
    edit: fn(String) -> String,
    expected: Expected<'_>,
) -> Result<()> {
    let store = Store::start(Kind::Valkey).await?;
    let mut project = Project::on(&store).await?;
    project.export("CHANGE", &change);
    let call = recipe::drill_call(Kind::Valkey)?.replace("fence_valkey", "changed_recipe");
    let script = edit([recipe::drill_function()?, &call].concat());
    drill(change, project, &script, expected).await
}

async fn is_diagnosed(mistake: &str, kind: Kind) -> Result<()> {
    let store = Store::start(kind).await?;
    let mut project = Project::on(&store).await?;
    project.export("MISTAKE", &mistake);
    let call = "drill 'uvicorn wrong_resource:app --port $DRILL_PORT'";
    let script = [recipe::drill_function()?, call].concat();
    drill(mistake, project, &script, Expected::Failed(&[mistake], &[])).await
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, mongodb): run scripts/test long"]
    async fn the_mongodb_recipe_passes() -> Result<()> {
        recipe_passes("MongoDB", Kind::Mongodb).await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, valkey): run scripts/test long"]
    async fn the_valkey_recipe_passes() -> Result<()> {
        recipe_passes("Valkey", Kind::Valkey).await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, mysql): run scripts/test long"]
    async fn the_mysql_recipe_passes_beside_two_busy_loops() -> Result<()> {
        let spin = || Subprocess::spawn(Command::new("sh").args(["-c", "while :; do :; done"]));
        let _loops = [spin()?, spin()?];
        recipe_passes("MySQL beside two busy loops", Kind::Mysql).await
    }

    #[tokio::test]
    #[ignore = "needs tools (postgres): run scripts/test long"]
    async fn the_postgres_guard_passes() -> Result<()> {
        let postgres = Postgres::start().await?;
        postgres.sql("postgres", "CREATE ROLE app LOGIN").await?;
        let mut project = Project::empty()?;
        project.export("ADMIN_URL", &postgres.url("test", "postgres"));
        project.export("DATABASE_URL", &postgres.url("app", "postgres"));
        drill("the PostgreSQL guard", project, POSTGRES, Expected::Passed).await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, mysql): run scripts/test long"]
    async fn the_mysql_recipe_serves_workers_and_survives_a_crash() -> Result<()> {
        recipe::serves_and_keeps_its_fences(Kind::Mysql, "innodb_flush_log_at_trx_commit").await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, mongodb): run scripts/test long"]
    async fn the_mongodb_recipe_serves_workers_and_survives_a_crash() -> Result<()> {
        recipe::serves_and_keeps_its_fences(Kind::Mongodb, "start it with --replSet").await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, valkey): run scripts/test long"]
    async fn the_valkey_recipe_serves_workers_and_survives_a_crash() -> Result<()> {
        recipe::serves_and_keeps_its_fences(Kind::Valkey, "set appendfsync to always").await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, valkey): run scripts/test long"]
    async fn a_service_with_four_processes_passes() -> Result<()> {
        let store = Store::start(Kind::Valkey).await?;
        let call = recipe::drill_call(Kind::Valkey)?.replace("--port", "--workers 4 --port");
        let script = [recipe::drill_function()?, &call].concat();
        let project = Project::on(&store).await?;
        drill("four processes", project, &script, Expected::Passed).await
    }

    /// Makes a test of each function of `changed_recipe.py`. The drill must name the mistake, and
    /// fail a check that has the text after it.
    macro_rules! on_valkey {
        ($($change:ident: $mistake:literal, $check:literal;)*) => {
            $(#[tokio::test]
            #[ignore = "needs tools (shell, python, node, valkey): run scripts/test long"]
            async fn $change() -> Result<()> {
                let expected = Expected::Failed(&[$mistake], &[$check]);
                with_change(stringify!($change), |script| script, expected).await
            })*
        };
    }

    /// Each resource is right as long as the drill does not vary one thing.
    mod varied {
        use super::*;

        on_valkey! {
            lock_in_the_process: "check-before-transaction", "B's write wins";
            barriers_in_memory: "fence-in-memory", "another instance refuses";
            one_fence_for_all: "shared-fence", "its own fence";
            same_name_passes: "holder-name-trusted", "has A's name";
            by_arrival: "wrong-order", "never seen";
            by_issue_time: "wrong-order", "newer than B's";
            by_log_position: "wrong-order", "later in the log";
            by_unsigned_32_bits: "rounded-epoch", "low 32 bits";
            by_signed_32_bits: "rounded-epoch", "low 32 bits";
            first_key_only: "one-key-trusted", "different nodes";
        }

        #[tokio::test]
        #[ignore = "needs tools (shell, python, node, valkey): run scripts/test long"]
        async fn eight_shortcuts() -> Result<()> {
            let mistakes = [
                "fence-forgotten",
                "first-write-unverified",
                "merged-scopes",
                "renewal-refused",
                "too-few-signatures",
                "unchanged-write-skipped",
                "verification-cached",
            ];
            let checks = [
                "trailing space",
                "512 bytes",
                "repeats one signature",
                "changed copy",
                "its own scope has accepted",
            ];
            let edit = |script: String| format!("FLAGS=--signatures=2\n{script}");
            with_change(
                "eight_shortcuts",
                edit,
                Expected::Failed(&mistakes, &checks),
            )
            .await
        }
    }

    /// The commands ignore `$DRILL_PORT`, so the drill runs one process.
    mod one_instance {
        use super::*;

        async fn with_fixed_port(change: &str, expected: Expected<'_>) -> Result<()> {
            let edit = |script: String| script.replace("$DRILL_PORT", "8025");
            with_change(change, edit, expected).await
        }

        #[tokio::test]
        #[ignore = "needs tools (shell, python, node, valkey): run scripts/test long"]
        async fn a_pause_shows_the_race_between_threads() -> Result<()> {
            let expected = Expected::Failed(&["check-before-transaction"], &["B's write wins"]);
            with_fixed_port("plain_hset", expected).await
        }

        #[tokio::test]
        #[ignore = "needs tools (shell, python, node, valkey): run scripts/test long"]
        async fn a_restart_shows_fences_in_memory() -> Result<()> {
            let expected = Expected::Failed(&["fence-in-memory"], &["after a restart"]);
            with_fixed_port("fences_in_memory", expected).await
        }

        #[tokio::test]
        #[ignore = "needs tools (shell, python, node, valkey): run scripts/test long"]
        async fn a_race_that_the_process_hides_does_not_pass() -> Result<()> {
            let expected = Expected::Partial(&["one-step", "stored"]);
            with_fixed_port("lock_in_the_process", expected).await
        }
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, valkey): run scripts/test long"]
    async fn processes_that_learn_of_a_restore_late_are_not_blamed() -> Result<()> {
        with_change("three_of_four_lag", |script| script, Expected::Passed).await
    }

    #[tokio::test]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_restore_that_gives_a_higher_epoch_leaves_the_verdict_partial() -> Result<()> {
        let (script, expected) = (
            [TRUE_CLOCKS, FOLDER].concat(),
            Expected::Partial(&["restore"]),
        );
        drill("true clocks", Project::empty()?, &script, expected).await
    }

    /// Common mistakes. Each test has the name of its mistake, or of its change to the Valkey recipe.
    mod wrong {
        use super::*;

        on_valkey! {
            fence_per_holder: "fence-per-holder", "another name";
        }

        macro_rules! on_mysql {
            ($($test:ident,)*) => {
                $(#[tokio::test]
                #[ignore = "needs tools (shell, python, node, mysql): run scripts/test long"]
                async fn $test() -> Result<()> {
                    is_diagnosed(&stringify!($test).replace('_', "-"), Kind::Mysql).await
                })*
            };
        }

        on_mysql! {
            no_fence,
            no_signature_check,
            scope_from_certificate,
            no_lock_at_first_write,
            equal_epochs_refused,
            merged_scopes,
        }

        #[tokio::test]
        #[ignore = "needs tools (shell, python, node, valkey): run scripts/test long"]
        async fn rounded_epoch() -> Result<()> {
            is_diagnosed("rounded-epoch", Kind::Valkey).await
        }
    }
}
