//! The TypeScript recipe, in Node.js processes, against a real cluster and a real PostgreSQL.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use epoch_tests::agent::{Agent, line};
use epoch_tests::binaries::installed;
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::command_line::run;
use epoch_tests::postgres::Postgres;
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;

use crate::manual::EXAMPLES;

const SCOPE: &str = "reports/7";
const DATABASE: &str = "reports";
const TABLE: &str = "CREATE TABLE report (id text PRIMARY KEY, body text);
    GRANT SELECT, INSERT, UPDATE ON report TO app;
    SELECT epoch_guard.protect('report', 'reports/{id}')";

/// The recipe and `typescript_worker.ts`, compiled, and what they connect to.
struct Recipe {
    folder: TempDir,
    endpoints: String,
    database_url: String,
}

impl Recipe {
    async fn compile(endpoints: String, database_url: String) -> Result<Self> {
        const WORKER: &str = "typescript_worker.ts";
        let folder = tempfile::tempdir()?;
        for file in fs::read_dir(format!("{EXAMPLES}/typescript"))? {
            let file = file?;
            if file.file_type()?.is_file() {
                fs::copy(file.path(), folder.path().join(file.file_name()))?;
            }
        }
        let interop = Path::new(env!("CARGO_MANIFEST_DIR")).join("interop");
        fs::copy(interop.join(WORKER), folder.path().join(WORKER))?;
        let packages = installed("node/node_modules")?;
        std::os::unix::fs::symlink(packages, folder.path().join("node_modules"))?;
        // scripts/check-typescript checks the types.
        let mut tsc = Command::new(installed("node/node_modules/.bin/tsc")?);
        tsc.arg("--noCheck").current_dir(&folder);
        run(&mut tsc).await?.exits(0, &[])?;
        Ok(Self {
            folder,
            endpoints,
            database_url,
        })
    }

    fn node(&self, program: &str) -> Command {
        let mut node = Command::new("node");
        node.arg(self.folder.path().join("dist").join(program))
            .env("EPOCHCTL_ENDPOINTS", &self.endpoints)
            .env("DATABASE_URL", &self.database_url);
        node
    }

    fn worker(&self, holder: &str) -> Result<TypeScriptWorker> {
        Agent::run(holder, self.node("typescript_worker.js")).map(TypeScriptWorker)
    }
}

struct TypeScriptWorker(Agent);

impl TypeScriptWorker {
    async fn start_acquiring(&mut self, ttl_ms: u64, wait_ms: u64) -> Result<()> {
        let holder = self.0.holder();
        let fields = json!({"scope": SCOPE, "holder": holder, "ttlMs": ttl_ms, "waitMs": wait_ms});
        self.0.tell(&line("acquire", &fields)).await
    }

    async fn acquire(&mut self, ttl_ms: u64, wait_ms: u64) -> Result<u64> {
        self.start_acquiring(ttl_ms, wait_ms).await?;
        number(&self.0.step("acquire").await?, "epoch")
    }

    async fn does(&mut self, step: &str, fields: &Value) -> Result<Value> {
        self.0.tell(&line(step, fields)).await?;
        self.0.step(step).await
    }

    /// The reason of the refusal; null for an error that is no `EpochError`.
    async fn fails(&mut self, step: &str, fields: &Value) -> Result<Value> {
        self.0.tell(&line(step, fields)).await?;
        self.refusal().await
    }

    async fn refusal(&mut self) -> Result<Value> {
        Ok(self.0.step("refused").await?["reason"].take())
    }
}

/// The order to write the report, under an intent.
fn write(intent: &str, body: &str) -> Value {
    let upsert = "ON CONFLICT (id) DO UPDATE SET body = report.body || ', ' || excluded.body";
    let sql = format!("INSERT INTO report VALUES ('7', '{body}') {upsert}");
    json!({"sql": sql, "intent": intent, "payload": body, "outcome": format!("wrote “{body}”")})
}

#[tokio::test(flavor = "multi_thread")]
async fn postgresql_refuses_the_late_write_of_a_typescript_worker_and_keeps_the_refusal()
-> Result<()> {
    let (mut shell, postgres) = tokio::try_join!(Shell::with_nodes(1), Postgres::start())?;
    let cluster = &mut shell.cluster;
    // The database has the pin and no bundle: the recipe has to import them.
    let (pin, chain) = (cluster.pin()?, r#"{"bundles": [], "statements": []}"#);
    postgres
        .guarded_database(DATABASE, &pin.to_string(), chain)
        .await?;
    let sql = async |sql: &str| postgres.sql(DATABASE, sql).await;
    sql(TABLE).await?;
    let recipe = Recipe::compile(cluster.endpoints(), postgres.url("app", DATABASE)).await?;
    for printed in ["written at epoch", "already written"] {
        let output = run(&mut recipe.node("report.js")).await?;
        ensure!(
            output.code == Some(0) && output.stdout.starts_with(printed),
            "{output:?}"
        );
    }

    let (mut a, mut b) = (recipe.worker("a")?, recipe.worker("b")?);
    let old = a.acquire(2_000, 0).await?;
    a.does("write", &write("draft", "draft")).await?;
    a.0.pause().await?;
    b.acquire(60_000, 30_000).await?;
    a.0.resume()?;
    // The database has not seen B yet. A's own lease stops the write.
    a.fails("lose", &json!({})).await?;
    assert_eq!(
        a.fails("write", &write("late", "late")).await?,
        "LEASE_LOST"
    );
    b.does("advance", &json!({})).await?;
    assert_eq!(
        a.fails("write", &write("late", "late")).await?,
        "EPOCH_SUPERSEDED"
    );
    let kept = sql("SELECT concat_ws(' ', reason, scope, holder, epoch) FROM epoch_guard.refusals");
    assert_eq!(
        kept.await?.trim(),
        format!("EPOCH_SUPERSEDED {SCOPE} a {old}")
    );

    let replay = b.does("write", &write("draft", "draft")).await?;
    assert_eq!(replay["replayed"], true);
    assert_eq!(replay["outcome"], "wrote “draft”");
    // The errors without a reason are the application's own.
    let refused = json!([
        [write("draft", "other"), "INTENT_REUSED"],
        [{"sql": "SELECT", "expectedRevision": 0}, "REVISION_MISMATCH"],
        [{"sql": "UPDATE report SET body = ''"}, "PERMISSION_DENIED"],
        [{"sql": "SELECT 1 / 0", "intent": "final"}, null],
        [{"sql": "SELECT 1 / 0", "swallow": true}, null],
        [{"sql": "SELECT pg_terminate_backend(pg_backend_pid())"}, null],
    ]);
    for (order, reason) in serde_json::from_value::<Vec<(Value, Value)>>(refused)? {
        assert_eq!(b.fails("write", &order).await?, reason, "{order}");
    }
    assert_eq!(
        b.does("write", &write("final", "final")).await?["revision"],
        2
    );
    let body = sql("SELECT body FROM report WHERE id = '7'").await?;
    assert_eq!(body.trim(), "draft, final");
    cluster.unharmed()
}

async fn keepalives_hold_a_grant_until_it_is_revoked(shell: &Shell, recipe: &Recipe) -> Result<()> {
    let (mut a, mut b) = (recipe.worker("a")?, recipe.worker("b")?);
    let epoch = a.acquire(2_000, 0).await?;
    b.start_acquiring(2_000, 0).await?;
    assert_eq!(b.refusal().await?, "SCOPE_HELD");
    // Longer than two TTLs, and than one attempt of a call.
    b.start_acquiring(2_000, 5_000).await?;
    assert_eq!(b.refusal().await?, "WAIT_EXPIRED");
    a.does("check", &json!({})).await?;
    assert_eq!(shell.json(["get", SCOPE]).await?["epoch"], epoch);

    shell.json(["revoke", SCOPE]).await?;
    assert_eq!(a.fails("lose", &json!({})).await?, "EPOCH_SUPERSEDED");
    b.acquire(600_000, 0).await?;
    assert_eq!(b.does("release", &json!({})).await?["released"], true);
    assert_eq!(shell.json(["get", SCOPE]).await?["held"], false);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_typescript_worker_renews_retries_and_notices_every_kind_of_loss() -> Result<()> {
    let mut cluster = Cluster::init()?;
    let proxies = Proxies::install(&mut cluster)?;
    let mut shell = Shell::start(cluster).await?;
    // As people type them: without a scheme, with spaces, with a line end.
    let endpoints = proxies.endpoints().replace(',', ", ") + "/\r\n";
    let recipe = Recipe::compile(endpoints, String::new()).await?;
    keepalives_hold_a_grant_until_it_is_revoked(&shell, &recipe).await?;
    lost_responses_are_retried(&shell, &recipe, &proxies).await?;

    // A new worker starts at the first node.
    shell.cluster.kill(1)?;
    shell.cluster.leader().await?;
    let mut worker = recipe.worker("d")?;
    worker.acquire(2_000, 0).await?;
    proxies.pass(Pass::Nothing);
    assert_eq!(worker.fails("lose", &json!({})).await?, "LEASE_LOST");
    shell.cluster.unharmed()
}

async fn lost_responses_are_retried(
    shell: &Shell,
    recipe: &Recipe,
    proxies: &Proxies,
) -> Result<()> {
    let direct = shell.http()?;
    let has_one_session = async || {
        let list = direct.get("/v1/sessions", &[("holder", "c")]).await?.ok()?;
        ensure!(
            list["sessions"].as_array().map(Vec::len) == Some(1),
            "{list}"
        );
        Ok(())
    };
    let lose_the_responses = || {
        proxies.cut();
        proxies.pass(Pass::All);
    };
    let session = direct.open("earlier", "10m").await?;
    let earlier = number(&direct.acquire(SCOPE, &session, 1).await?.ok()?, "epoch")?;

    let mut c = recipe.worker("c")?;
    proxies.pass(Pass::Requests);
    c.start_acquiring(60_000, 30_000).await?;
    wait::until("the session is open", &has_one_session).await?;
    lose_the_responses();
    shell.until(SCOPE, "waiting", 1).await?;
    proxies.pass(Pass::Requests);
    direct.release(SCOPE, &session, earlier).await?.ok()?;
    let granted = shell.until(SCOPE, "holder", "c").await?;
    lose_the_responses();
    assert_eq!(c.0.step("acquire").await?["epoch"], granted["epoch"]);
    has_one_session().await?;
    c.does("release", &json!({})).await.map(drop)
}
