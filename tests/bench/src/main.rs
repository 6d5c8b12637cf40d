//! The bench: starts epochd, etcd and PostgreSQL on this machine, gives them the same loads, and
//! reports the figures side by side. `scripts/bench` builds and runs it.
//!
//! A shape is one kind of load. Each shape is written once, against the traits in `system`.
//!
//! | subject | files |
//! | --- | --- |
//! | A run | Its command line (`settings.rs`), and the order of its measurements (`runner.rs`). |
//! | The shapes | `shape.rs` lists them. `shapes.rs` calls the file in `shapes/` that measures each. |
//! | The systems | `system.rs` has the traits that epochd and etcd implement in `system/`. `rival.rs` names the rivals. |
//! | Python and TypeScript | `packages.rs` runs the worker programs that are beside this folder. |
//! | Preparing a load | Unused scope names (`scopes.rs`), and many held scopes (`fill.rs`). |
//! | Measuring | `load.rs` measures a load, and `probe.rs` times faults. `machine.rs` asks the kernel. |
//! | The results | Kinds of figures (`figure.rs`), medians (`statistics.rs`), and the report as text and JSON (`report.rs`). |
//!
//! A new shape needs a file in `shapes/`, its variant in `shape.rs`, its call in `shapes.rs`, a figure
//! in the system tests' module `bench`, and a row on the manual's page "Bench".

mod figure;
mod fill;
mod load;
mod machine;
mod packages;
mod probe;
mod report;
mod rival;
mod runner;
mod scopes;
mod settings;
mod shape;
mod shapes;
mod statistics;
mod system;

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use clap::Parser as _;

use crate::report::Report;
use crate::report::setup::Setup;
use crate::settings::Settings;

fn main() -> Result<()> {
    let settings = Settings::parse();
    let mut report = Report::new(Setup::probe(&settings)?);
    // Create the file first, so that a wrong path does not cost a whole run.
    let out = settings.out.as_deref().map(create_new).transpose()?;
    runner::run(&settings, &mut report)?;
    // Print the report before storing it, so that the figures survive a full disk.
    println!("{}", report.text());
    if let Some(mut file) = out {
        let written = file.write_all(&serde_json::to_vec(&report)?);
        written.context("cannot write the file of --out")?;
    }
    ensure!(
        report.failures.is_empty(),
        "figures are missing: {}",
        report.failures.join("; ")
    );
    Ok(())
}

fn create_new(path: &Path) -> Result<File> {
    let advice = || format!("cannot create {}: give --out a new file", path.display());
    File::create_new(path).with_context(advice)
}
