//! `drill run`: chooses the drills and their target, runs them in turn, and stores their recordings and
//! the report.

use std::fs::{self, File};
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use crate::supervisor::signals::CaughtSignals;
use clap::value_parser;
use epoch_core::{Holder, Pins, Reason, Scope};
use epoch_lab::Recording;
use epochctl_drill::report::Section;
use epochctl_drill::{CredentialFile, DRILLS, Drill, NotRun, RunningCluster, Settings, Target};
use indicatif::ProgressBar;
use tokio_util::sync::CancellationToken;

use super::host::{create_folder, find_epochd, require_linux, unwritable};
use super::resource::ResourceArgs;
use super::results::Results;
use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::output::{joined, progress_bar, remark};
use crate::{escape, holder};

/// The longest `--prefix`. It leaves room, within a scope's 512 bytes, for the names that drills
/// append.
const PREFIX_BYTES_MAX: usize = 400;

#[derive(Debug, clap::Args)]
pub(crate) struct DrillRunArgs {
    /// The drills' names, or `all` for every drill of the cluster.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Repeat the random choices of an earlier run. Timing still varies. Default: random.
    #[arg(long, value_parser = value_parser!(u64).range(..1 << 53))]
    seed: Option<u64>,
    /// The folder for the report and the histories. Default: drill-<time>.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Clients that work during each drill. Each makes up to 200 calls a second.
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u16).range(1..=256))]
    clients: u16,
    /// How often each drill repeats its faults.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// The server to start. Default: the epochd beside this program, or on the PATH.
    #[arg(long, value_name = "FILE", conflicts_with = "cluster")]
    epochd: Option<PathBuf>,
    /// The beginning of the drills' scopes, for --cluster and for `resource`. Default: drill/.
    #[arg(long)]
    prefix: Option<Scope>,
    #[command(flatten)]
    resource: ResourceArgs,
    #[command(flatten)]
    running: RunningArgs,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "On a running cluster")]
struct RunningArgs {
    /// Drill the cluster at --endpoints. Except for `resource`, this needs --accept-disruption.
    #[arg(long)]
    cluster: bool,
    /// Agree that the drills put load on the cluster, change its leader, and briefly pause grants.
    #[arg(long)]
    accept_disruption: bool,
    /// The cluster and its root key, as `key pin` prints them. Certificates must verify under it.
    /// Default: the pin that the cluster reports.
    #[arg(long)]
    pin: Option<Pins>,
    /// For node-restart: a shell command that restarts node $DRILL_NODE on $DRILL_HOST.
    #[arg(long, value_name = "COMMAND")]
    restart_command: Option<String>,
    /// The holder of the drills' sessions. Default: drill, or PRINCIPAL/drill with permissions.
    #[arg(long)]
    holder: Option<Holder>,
}

impl RunningArgs {
    /// Whether any flag for a running cluster is given.
    fn is_given(&self) -> bool {
        self.cluster
            || self.accept_disruption
            || self.pin.is_some()
            || self.restart_command.is_some()
            || self.holder.is_some()
    }

    /// Whether the user has accepted what the drills do to the cluster. The drill `resource`, which
    /// runs alone, only acquires scopes.
    fn is_accepted(&self, named: &[&Drill]) -> bool {
        self.accept_disruption || named.iter().any(|drill| drill.needs_resource())
    }

    /// Fails if the command line lacks required flags. The error names each missing flag and its
    /// purpose.
    fn require_flags(&self, named: &[&Drill]) -> CliResult {
        let needs_restart_command = named.iter().any(|drill| drill.needs_restart_command());
        let required = [
            (
                self.cluster,
                "--cluster (to drill the cluster at --endpoints)",
            ),
            (
                self.is_accepted(named),
                "--accept-disruption (drills add load, move the leader and may restart nodes)",
            ),
            (
                self.restart_command.is_some() || !needs_restart_command,
                "--restart-command (a shell command that restarts one node)",
            ),
        ];
        let missing = required.iter().filter(|(is_given, _)| !is_given);
        let missing = joined(missing.map(|(_, flag)| flag), " and ");
        if missing.is_empty() {
            return Ok(());
        }
        Err(CliError::usage(
            format!("to drill a running cluster, add {missing}"),
            "to drill a throwaway cluster instead, leave out all flags for a running one",
        ))
    }

    /// Returns the cluster to drill. Asks it for the pin and the holder, unless flags give them.
    async fn target(self, cli: &Globals, named: &[&Drill], prefix: String) -> CliResult<Target> {
        self.require_flags(named)?;
        let client = cli.client()?;
        let pin = match self.pin {
            Some(given) => given,
            None => SuppliedChain::fetch(&client, 0).await?.own_pin()?.into(),
        };
        let holder = match self.holder {
            Some(given) => given,
            None => holder::for_caller(&client, "drill").await?,
        };
        Ok(Target::Running(Box::new(RunningCluster {
            endpoints: cli.endpoints().collect(),
            options: cli.options()?,
            pin,
            holder,
            prefix,
            restart_command: self
                .restart_command
                .filter(|command| !command.trim().is_empty()),
        })))
    }
}

fn checked_prefix(given: Option<Scope>) -> CliResult<String> {
    let prefix = given.map_or("drill/".to_owned(), |prefix| prefix.to_string());
    if prefix.len() > PREFIX_BYTES_MAX {
        let message = format!("--prefix has more than {PREFIX_BYTES_MAX} bytes");
        return Err(CliError::usage(message, "shorten it"));
    }
    Ok(prefix)
}

/// Returns the chosen drills, without duplicates. The flag beside each drill is true if the user gave
/// its name, and false if only `all` selected it.
fn chosen(names: &[String], on_running: bool) -> CliResult<Vec<(&'static Drill, bool)>> {
    let names = names
        .iter()
        .flat_map(|name| name.split(',').flat_map(str::split_whitespace));
    let names: Vec<_> = names
        .map(|name| name.to_lowercase().replace('_', "-"))
        .collect();
    let unknown = names
        .iter()
        .find(|name| *name != "all" && Drill::named(name).is_none());
    if unknown.is_some() || names.is_empty() {
        let message = format!("there is no drill {:?}", unknown.map_or("", String::as_str));
        return Err(CliError::usage(
            message,
            "`epochctl drill list` has the names",
        ));
    }
    let has = |name: &str| names.iter().any(|given| given == name);
    let fits = |drill: &Drill| match on_running {
        _ if drill.needs_resource() => false,
        true => drill.runs_on_running(),
        false => drill.runs_on_own(),
    };
    let mut drills = Vec::<(&Drill, bool)>::new();
    for name in &names {
        for drill in DRILLS
            .iter()
            .filter(|drill| drill.name == name || name == "all" && fits(drill))
        {
            if drills.iter().all(|(added, _)| added.name != drill.name) {
                drills.push((drill, has(drill.name)));
            }
        }
    }
    Ok(drills)
}

fn store(recording: &Recording, path: &Path) -> CliResult {
    let written = File::create(path).and_then(|file| recording.write(BufWriter::new(file)));
    written.map_err(unwritable(path))
}

fn error_of(drill: &Drill, why: NotRun) -> CliError {
    let prefix = format!("{} was not started", drill.name);
    match why {
        NotRun::Unfit(why) => CliError::usage(
            format!("{prefix}: {why}"),
            "see `epochctl drill run --help`",
        ),
        NotRun::Unhealthy(why) => CliError::unavailable(
            format!("{prefix}, and changed nothing: {why}"),
            "a drill needs every node up; `epochctl status` says what to do",
        ),
        NotRun::Busy(why) => CliError::refused(
            Reason::ScopeHeld,
            format!("{prefix}, and changed nothing: {why}"),
        )
        .with_next_step("run one drill at a time; if that one was killed, its lock expires in 10 s"),
        NotRun::Abandoned(scope) => CliError::refused(
            Reason::LockDelayed,
            format!("{prefix}, and changed nothing: an earlier node-restart was cut short, and its restart command may still run"),
        )
        .with_next_step(format!(
            "wait up to 11 minutes; or make sure that the command has ended, and run `epochctl revoke {scope}`"
        )),
        NotRun::Call(error) => {
            let mut error = CliError::from(error);
            error.message = format!("{prefix}: {}", error.message);
            match error.reason {
                "PERMISSION_DENIED" if drill.needs_resource() => error.with_next_step(
                    "this drill needs the permission to acquire under --prefix, which is drill/ by default",
                ),
                "PERMISSION_DENIED" => error.with_next_step(
                    "a drill needs operate, and: epochctl permission grant PRINCIPAL --prefix drill/ --verbs acquire,read",
                ),
                _ => error,
            }
        }
        NotRun::Failed(error) => {
            CliError::local(format!("{prefix}: {error:#}"), "then run it again")
        }
    }
}

/// Fails for the first of `drills` for which `why_unfit` gives a reason.
fn refuse_unfit(drills: &[&Drill], why_unfit: impl Fn(&Drill) -> Option<String>) -> CliResult {
    for drill in drills {
        if let Some(why) = why_unfit(drill) {
            return Err(error_of(drill, NotRun::Unfit(why)));
        }
    }
    Ok(())
}

impl DrillRunArgs {
    pub(super) async fn run(self, cli: &Globals) -> CliResult<ExitCode> {
        require_linux()?;
        let drills = chosen(&self.names, self.running.cluster)?;
        let named = drills.iter().filter(|(_, is_named)| *is_named);
        let named: Vec<_> = named.map(|(drill, _)| *drill).collect();
        let is_resource = named.iter().any(|drill| drill.needs_resource());
        if (is_resource || self.resource.is_given()) && !(is_resource && drills.len() == 1) {
            return Err(CliError::usage(
                "the drill `resource` runs alone, and only it takes a resource's commands",
                "run `epochctl drill run resource` and the other drills separately",
            ));
        }
        let is_running = self.running.is_given() || self.prefix.is_some() && !is_resource;
        let prefix = checked_prefix(self.prefix)?;
        let resource = is_resource.then(|| self.resource.resource(prefix.clone()));
        let resource = resource.transpose()?;
        let target = if is_running && self.epochd.is_none() {
            // Refuse first, so that nobody adds flags for a drill that cannot run there.
            refuse_unfit(&named, Drill::unfit_for_running)?;
            self.running.target(cli, &named, prefix).await?
        } else {
            Target::Own(find_epochd(self.epochd)?)
        };
        refuse_unfit(&named, |drill| drill.unfit_for(&target))?;
        let bar = progress_bar("{spinner} {bar:30} {pos}/{len} {elapsed} {prefix}\n  {wide_msg}");
        let steps = bar.clone();
        let settings = Settings {
            target,
            resource,
            seed: self.seed.unwrap_or_else(|| fastrand::u32(..).into()),
            clients: self.clients.into(),
            rounds: self.rounds,
            folder: create_folder(self.out)?,
            on_step: Arc::new(move |step| steps.set_message(escape::line(step))),
            interrupt: CancellationToken::new(),
        };
        let signals = CaughtSignals::terminating()?;
        let mut results = Results {
            report: Some(settings.folder.join("report.html")),
            ..Results::default()
        };
        let credentials = cli.credential_files();
        let ran = tokio::select! {
            ran = run_all(&drills, &settings, &credentials, &bar, &mut results) => ran,
            error = interrupted(signals, &settings.interrupt) => Err(error),
        };
        bar.finish_and_clear();
        if results.sections.is_empty() {
            // Remove the folder only if it is empty: `remove_dir` fails otherwise.
            drop(fs::remove_dir(&settings.folder));
            return ran.map(|()| ExitCode::FAILURE);
        }
        let code = results.print(cli)?;
        ran.map(|()| code)
    }
}

/// Cancels `interrupt` at the first signal, and resolves at the second one.
async fn interrupted(mut signals: CaughtSignals, interrupt: &CancellationToken) -> CliError {
    signals.next().await;
    interrupt.cancel();
    // `timeout` and similar programs send their signal twice, so ignore repeats for a second. A
    // signal after that ends the command without waiting for the clean-up.
    let echoes = async {
        loop {
            signals.next().await;
        }
    };
    let _over: Result<(), _> = tokio::time::timeout(Duration::from_secs(1), echoes).await;
    signals.next().await;
    CliError::local(
        "interrupted",
        "its sessions expire by themselves; after --cluster, run `epochctl status`",
    )
}

async fn run_all(
    drills: &[(&Drill, bool)],
    settings: &Settings,
    credentials: &[CredentialFile],
    bar: &ProgressBar,
    results: &mut Results,
) -> CliResult {
    bar.set_length(drills.len() as u64);
    bar.enable_steady_tick(Duration::from_millis(200));
    let say = |line: String| match bar.is_hidden() {
        true => remark(line),
        false => bar.println(escape::line(&line)),
    };
    for (drill, is_named) in drills {
        if settings.interrupt.is_cancelled() {
            break;
        }
        bar.set_prefix(drill.name);
        bar.set_message("starting");
        let mut stopped = Ok(());
        match drill.run_with_credentials(settings, credentials).await {
            Ok(recording) => {
                let section = Section::of(&recording);
                let verdict = &section.verdict;
                say(format!(
                    "{} {} with seed {}",
                    drill.name,
                    verdict.outcome(),
                    settings.seed
                ));
                if !verdict.passed
                    && !verdict.incomplete
                    && !drill.needs_resource()
                    && matches!(settings.target, Target::Running(_))
                {
                    let message = format!(
                        "{} failed, so no further drill disturbs the cluster",
                        drill.name
                    );
                    stopped = Err(CliError::local(
                        message,
                        "read the report, and run `epochctl status`",
                    ));
                }
                results.sections.push(section);
                store(
                    &recording,
                    &settings.folder.join(drill.name).with_extension("jsonl"),
                )?;
            }
            Err(NotRun::Unfit(why)) if !is_named => {
                results.not_run.push((drill.name.to_owned(), why))
            }
            Err(why) => {
                let error = error_of(drill, why);
                results
                    .not_run
                    .push((drill.name.to_owned(), error.message.clone()));
                stopped = Err(error);
            }
        }
        // Write the report after each drill, so that an interrupted run has a report too.
        if !results.sections.is_empty() {
            results.write_report()?;
        }
        stopped?;
        bar.inc(1);
    }
    match settings.interrupt.is_cancelled() {
        true => Err(CliError::local(
            "interrupted",
            "run the remaining drills by name",
        )),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::CtlCommand;
    use crate::exit::USAGE;
    use crate::testing::{parse, root};

    #[tokio::test]
    async fn all_missing_flags_for_a_running_cluster_are_named_at_once() {
        let pin = format!("--pin {}", root(100).pin());
        for given in ["--cluster", "--accept-disruption", &pin, "--holder h"] {
            let args = parse(&format!("drill run all {given}")).unwrap();
            let CtlCommand::Drill(drill) = args.command else {
                panic!("not drill")
            };
            let error = drill.run(&args.globals).await.unwrap_err();
            assert_eq!(error.code, USAGE);
            for flag in ["--cluster", "--accept-disruption"] {
                let is_missing = !given.starts_with(flag);
                assert_eq!(error.message.contains(flag), is_missing, "{error:?}");
            }
        }
    }

    #[tokio::test]
    async fn a_drill_that_would_harm_a_running_cluster_is_refused_before_flags_are_asked_for() {
        let args = parse("drill run leader-kill --cluster").unwrap();
        let CtlCommand::Drill(drill) = args.command else {
            panic!("not drill")
        };
        let error = drill.run(&args.globals).await.unwrap_err();
        assert_eq!(error.code, USAGE);
        assert!(error.message.contains("would harm a cluster"), "{error:?}");
    }
}
