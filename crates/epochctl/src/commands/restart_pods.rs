//! `cluster restart-pods`.

use std::time::Duration;

use epochctl_forming::{Event, FormError, Restarter};
use serde_json::json;

use crate::args::{Globals, positive};
use crate::exit::{CliError, CliResult};
use crate::output::remark;

#[derive(Debug, clap::Args)]
pub(crate) struct RestartPodsArgs {
    /// The StatefulSet in this pod's namespace. Its Secrets hold the CA and the operator's token.
    #[arg(value_name = "NAME")]
    name: String,
    /// How long to wait in all.
    #[arg(long, value_parser = positive, value_name = "DURATION", default_value = "10m")]
    wait: Duration,
    /// End once no pod is outdated. Default: also wait until all pods are ready.
    #[arg(long)]
    allow_unready: bool,
}

impl RestartPodsArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let restarter = Restarter::in_pod(&self.name, cli.options()?)?;
        let report = |event| match event {
            Event::Waiting(why) => remark(format!("waiting: {why}")),
            Event::Changed(text) | Event::Warning(text) => remark(text),
        };
        let restarting = restarter.restart(!self.allow_unready, self.wait, &report);
        let restarted = match restarting.await {
            Err(FormError::Unfinished(why)) => {
                let next_step = format!(
                    "mend what is down, and run the Job {0}-restart. If a pod has lost its volume, \
                     first run the Job {0}-replace",
                    self.name
                );
                return Err(CliError::unavailable(
                    format!("--wait is over: {why}"),
                    next_step,
                ));
            }
            ended => ended?,
        };
        cli.printer
            .result(&json!({ "restarted": restarted }), || "no pod is outdated")
    }
}
