//! 1,000 jobs charge through Stripe's SDK, while calls fail and jobs change hands.
//!
//! `interop/stripe_jobs.py` has the workers and the stand-in for Stripe, and counts the charges.
//! With `EPOCHD_PYTHON` set, that interpreter runs the script with its own installed wheel.

use std::{env, fs};

use anyhow::{Result, ensure};
use epoch_tests::binaries::{binary, installed};
use tokio::process::Command;

use super::site::Site;
use crate::python::lay_out;

const JOBS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/interop/stripe_jobs.py");

async fn run_jobs(mut site: Site, keys: &str, flags: &str) -> Result<()> {
    let port = site.port()?.to_string();
    let command = site.command(format!(
        "--listen 127.0.0.1:0 --upstream http://127.0.0.1:{port} --scope-prefix jobs/ \
         --idempotent-for 24h {flags}"
    ))?;
    let gateway = site.ready(command).await?;
    let mut python = python(&site)?;
    python.args([JOBS, keys, &port, &format!("http://{}", gateway.address)]);
    let status = python.status().await?;
    ensure!(status.success(), "the jobs ended with {status}");

    let mut open = site.list("doubts --all").await?;
    open.retain(|call| call["state"] == "in_doubt" || call["state"] == "in_flight");
    ensure!(open.is_empty(), "{open:?}");
    site.unharmed()
}

fn python(site: &Site) -> Result<Command> {
    let packages = site.path("packages");
    let mut python = match env::var_os("EPOCHD_PYTHON") {
        Some(python) => Command::new(python),
        None => {
            fs::create_dir(&packages)?;
            lay_out(&packages.join("epochd"))?;
            Command::new(installed("python/venv/bin/python")?)
        }
    };
    // Clear the environment, so that the developer's proxies, keys and endpoints do not apply.
    python
        .env_clear()
        .env("HOME", site.cluster.path())
        .env("PYTHONPATH", packages)
        .env("EPOCHCTL_BIN", binary("epochctl")?)
        .env("EPOCHCTL_ENDPOINTS", site.cluster.endpoints())
        .kill_on_drop(true);
    Ok(python)
}

mod slow {
    use super::*;

    on_both_ledgers!(
        #[ignore = "needs tools (python, postgres): run scripts/test long"]
        each_job_charges_once_under_its_own_key
    );
    async fn each_job_charges_once_under_its_own_key(site: Site) -> Result<()> {
        run_jobs(site, "own", "").await
    }

    on_both_ledgers!(
        #[ignore = "needs tools (python, postgres): run scripts/test long"]
        each_job_charges_once_under_the_routes_intent
    );
    async fn each_job_charges_once_under_the_routes_intent(site: Site) -> Result<()> {
        // Every scope uses the same intent, and the keys that reach Stripe must still differ.
        run_jobs(site, "random", "--intent charge").await
    }
}
