//! Runs `tests/guesses.txt` for each kind of caller.
//!
//! This file compares the results, `table` reads the rows, and `upstream` plays their answers. A
//! caller only makes the calls, and reports the answers that it got. The callers are `caller` here,
//! `programs/guesses.py` in the Python package's tests, and `guesses.test.ts` in the npm package's
//! tests.

mod caller;
mod table;
mod upstream;

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use epoch_launcher::gateway::LocalGateway;
use epoch_tests::binaries::binary;
use epoch_tests::cluster::Cluster;
use serde_json::json;

use self::caller::Caller;
use self::table::{ROUTES, Row};
use self::upstream::Upstream;
use crate::python::Python;

struct Stage {
    rows: Vec<Row>,
    upstream: Upstream,
    http: LocalGateway,
    tools: LocalGateway,
    cluster: Cluster,
}

impl Stage {
    async fn start(rows: Vec<Row>) -> Result<Self> {
        let cluster = Cluster::init_nodes(1, &[])?.started().await?;
        let upstream = Upstream::new(&rows);
        Ok(Self {
            http: start_gateway(&cluster, &upstream, false).await?,
            tools: start_gateway(&cluster, &upstream, true).await?,
            rows,
            upstream,
            cluster,
        })
    }

    async fn run_here(self, caller: Caller) -> Result<()> {
        let client = self.cluster.library_client()?;
        let mut told = Vec::new();
        for row in &self.rows {
            let gateway = if row.is_tool { &self.tools } else { &self.http };
            told.push(caller.run(&client, gateway, row).await?);
        }
        self.check(&told)
    }

    /// Runs a caller in another language, and checks its results. `program` reads the rows from the
    /// JSON file that it is given, and overwrites the file with a list of words for each row.
    async fn run_program(self, program: impl AsyncFnOnce(&Path) -> Result<()>) -> Result<()> {
        let file = self.cluster.path().join("guesses.json");
        let plan = json!({
            "endpoints": self.cluster.endpoints(),
            "http": self.http.url(""),
            "tools": self.tools.url("/mcp"),
            "rows": self.rows,
        });
        fs::write(&file, plan.to_string())?;
        program(&file).await?;
        let told: Vec<Vec<String>> = serde_json::from_slice(&fs::read(&file)?)?;
        self.check(&told)
    }

    fn check(mut self, told: &[Vec<String>]) -> Result<()> {
        ensure!(!told.is_empty() && told.len() == self.rows.len());
        let mut faults = Vec::new();
        for (row, told) in self.rows.iter().zip(told) {
            let effects = self.upstream.effects(&row.id);
            if *told != row.told || effects != row.effects {
                let (told, effects) = (told.join(" "), effects.join(" "));
                faults.push(format!("{} gave {told} | {effects}", row.id));
            }
        }
        let faults = faults.join("\n");
        ensure!(faults.is_empty(), "in tests/guesses.txt:\n{faults}");
        self.cluster.unharmed()
    }
}

async fn start_gateway(cluster: &Cluster, api: &Upstream, is_mcp: bool) -> Result<LocalGateway> {
    let mut settings = vec![format!("mcp = {is_mcp}")];
    for (name, rule) in ROUTES {
        settings.push(match is_mcp {
            true => format!("[[tool]]\nname = '{name}'"),
            false => format!("[[route]]\npath = '/{name}'"),
        });
        settings.push(format!("scope_prefix = 'jobs/'\n{rule}"));
    }
    let file = cluster.path().join(format!("mcp-{is_mcp}.toml"));
    fs::write(&file, settings.join("\n"))?;
    let program = binary("epoch-gateway")?;
    let mut command = LocalGateway::command(&program, &cluster.endpoints(), &cluster.pin()?);
    command.arg("--config").arg(file);
    LocalGateway::start(command, api.router()).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test system"]
async fn hold_without_a_library() -> Result<()> {
    let stage = Stage::start(table::rows(&["all"])?).await?;
    stage.run_here(Caller::Bare).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test system"]
async fn hold_in_rust() -> Result<()> {
    let stage = Stage::start(table::rows(&["all"])?).await?;
    let (caller, _logging) = Caller::library();
    stage.run_here(caller).await
}

#[tokio::test]
#[ignore = "needs tools (python): run scripts/test system"]
async fn hold_in_python() -> Result<()> {
    let stage = Stage::start(table::rows(&["all", "guessing"])?).await?;
    let program = async |file: &Path| {
        let arguments = ["tests/programs/guesses.py", &file.to_string_lossy()];
        Python::without_cluster()?.run(&arguments).await
    };
    stage.run_program(program).await
}

#[tokio::test]
#[ignore = "needs tools (node): run scripts/test system"]
async fn hold_in_typescript() -> Result<()> {
    let stage = Stage::start(table::rows(&["all", "guessing"])?).await?;
    let program = async |file: &Path| {
        let variables = [("EPOCHD_TEST_GUESSES", &*file.to_string_lossy())];
        crate::typescript::run_tests("test/gateway/guesses", &variables).await
    };
    stage.run_program(program).await
}
