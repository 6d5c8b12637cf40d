//! Runs the steps that all drills share: it sets up, starts the clients, runs the rounds, checks
//! the results, and returns the recording. The drill `resource` shares only the set-up and the end.

use std::future::Ready;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Result, anyhow};
use epoch_client::{Client, Options};
use epoch_lab::{Event, Recording, Start, Verdict};
use tokio_util::task::AbortOnDropHandle;

use crate::access::Access;
use crate::drills::{Drill, Needs};
use crate::launcher::stdout_of;
use crate::listings;
use crate::lock::{self, Lock};
use crate::not_run::NotRun;
use crate::own::{OwnCluster, Setup};
use crate::probe::{self, Examiner};
use crate::recorder::Recorder;
use crate::run::{KEEPS_LOCK, Run};
use crate::running::{self, RunningCluster};
use crate::settings::{CredentialFile, Settings, Target};

/// How long the clients may take to finish after a failure or an interruption.
const CLEAN_UP_WITHIN: Duration = Duration::from_secs(15);

impl Drill {
    /// Runs the drill. Whatever happens after its setup is in the recording: see [`Verdict::of`].
    pub async fn run(&self, settings: &Settings) -> Result<Recording, NotRun> {
        self.run_with_credentials(settings, &[]).await
    }

    /// Like [`run`](Self::run), but also takes the credential files from which
    /// [`RunningCluster::options`] was built. A gateway that the drill starts needs those files to
    /// reach the cluster.
    pub async fn run_with_credentials(
        &self,
        settings: &Settings,
        credentials: &[CredentialFile],
    ) -> Result<Recording, NotRun> {
        if let Some(why) = self.unfit_for(&settings.target) {
            return Err(NotRun::Unfit(why));
        }
        let log = Recorder::new(settings.on_step.clone());
        match &settings.target {
            _ if self.needs_resource() => Box::pin(self.run_on_resource(settings, log)).await,
            Target::Own(epochd) => Box::pin(self.run_on_own(epochd, settings, log)).await,
            Target::Running(cluster) => {
                Box::pin(self.run_on_running(cluster, credentials, settings, log)).await
            }
        }
    }

    fn start(&self, settings: &Settings, cluster: String) -> Event {
        Event::Start(Start {
            format: Start::FORMAT,
            drill: self.name.to_owned(),
            about: self.about.to_owned(),
            seed: settings.seed,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster,
            time: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
        })
    }

    /// Begins the recording, and starts a private cluster.
    async fn start_own(
        &self,
        epochd: &Path,
        setup: Setup,
        settings: &Settings,
        log: &Recorder,
    ) -> Result<(OwnCluster, Access)> {
        let version = stdout_of(Command::new(epochd).arg("--version"))?;
        let version = String::from_utf8_lossy(&version);
        log.record(self.start(
            settings,
            format!("three nodes of its own ({})", version.trim()),
        ));
        let own = OwnCluster::start(epochd, setup, log.clone()).await?;
        let access = Access {
            endpoints: own.endpoints()?,
            options: Options::default(),
            pin: own.pin()?.into(),
            holder: "drill".to_owned(),
        };
        Ok((own, access))
    }

    async fn run_on_resource(
        &self,
        settings: &Settings,
        log: Recorder,
    ) -> Result<Recording, NotRun> {
        let Some(resource) = &settings.resource else {
            let why = "it needs --write-command and --read-command";
            return Err(NotRun::Unfit(why.to_owned()));
        };
        let (mut own, access) = match &settings.target {
            Target::Own(epochd) => {
                let (own, access) = self.start_own(epochd, Setup::Plain, settings, &log).await?;
                (Some(own), access)
            }
            Target::Running(cluster) => {
                let access = cluster.access();
                cluster.check_pin(&access.client(0)?).await?;
                log.record(self.start(settings, format!("cluster {}", access.pin.cluster())));
                (None, access)
            }
        };
        let mut examiner =
            Examiner::start(resource, settings, &access, own.is_some(), &log).await?;
        let questions = probe::ask_all(&mut examiner, own.as_mut(), settings);
        let ended = Box::pin(until_stopped(questions, settings, &log)).await;
        examiner.finish().await;
        Ok(conclude(None::<Ready<_>>, ended, &log).await)
    }

    async fn run_on_own(
        &self,
        epochd: &Path,
        settings: &Settings,
        log: Recorder,
    ) -> Result<Recording, NotRun> {
        let (setup, scenario) = self
            .own
            .ok_or_else(|| anyhow!("it needs a running cluster"))?;
        let (mut own, access) = self.start_own(epochd, setup, settings, &log).await?;
        let prefix = "drill/".to_owned();
        let mut run = Run::new(log.clone(), settings, access, prefix).await?;
        let drill = async {
            run.start_load().await?;
            for _ in 0..settings.rounds {
                scenario(&mut run, &mut own).await?;
                run.calm().await?;
            }
            run.finish_load().await?;
            own.finish(&run).await
        };
        let ended = until_stopped(drill, settings, &log).await;
        // Skip the clean-up after an interruption. A node may still be paused, and the drill's own
        // cluster is thrown away anyway.
        let finishing = ended.is_some().then_some(async {
            // If the clients still run, the drill has failed. Stopping them may add evidence.
            drop(run.finish_load().await);
            Ok(())
        });
        let recording = conclude(finishing, ended, &log).await;
        if !Verdict::of(&recording).passed {
            own.save_logs(&settings.folder, self.name);
        }
        Ok(recording)
    }

    /// Checks, by reads alone, that the drill can begin.
    async fn check(&self, cluster: &RunningCluster, client: &Client) -> Result<(), NotRun> {
        // Check the lock first. If another drill is running, it may be the reason why a node is
        // down, so it is the more useful error.
        lock::check_free(client, None).await?;
        cluster.check(client).await?;
        let members = client.members().await?.members;
        let voters = members
            .iter()
            .filter(|member| member.role != "learner")
            .count();
        if voters < self.voters_min {
            let why = format!(
                "it needs {} voters, and the cluster has {voters}",
                self.voters_min
            );
            return Err(NotRun::Unfit(why));
        }
        Ok(())
    }

    async fn run_on_running(
        &self,
        cluster: &RunningCluster,
        credentials: &[CredentialFile],
        settings: &Settings,
        log: Recorder,
    ) -> Result<Recording, NotRun> {
        if self.needs == Needs::Gateway
            && let Some((flag, _)) = credentials.iter().find(|(_, file)| !file.is_file())
        {
            let why = format!("its gateway reads {flag} too, so that must be a file, not a pipe");
            return Err(NotRun::Unfit(why));
        }
        let client = cluster.access().client(0)?;
        self.check(cluster, &client).await?;
        let lock = Lock::take(&client, cluster, self.name, self.lock_delay()).await?;
        let running = self.run_locked(cluster, credentials, client, &lock, settings, log);
        let ran = Box::pin(running).await;
        match ran {
            Ok((_, true)) => lock.abandon(),
            _ => lock.release().await,
        }
        ran.map(|(recording, _)| recording)
    }

    /// Runs the drill while `lock` is held. Returns the recording, and whether a restart is still
    /// pending.
    async fn run_locked(
        &self,
        cluster: &RunningCluster,
        credentials: &[CredentialFile],
        client: Client,
        lock: &Lock,
        settings: &Settings,
        log: Recorder,
    ) -> Result<(Recording, bool), NotRun> {
        let scenario = self
            .running
            .ok_or_else(|| anyhow!("it needs a cluster of its own"))?;
        // The suffix does not come from the seed, because two runs with one seed must not share
        // scopes.
        let prefix = format!("{}{}/{:08x}/", cluster.prefix, self.name, fastrand::u32(..));
        let name = format!(
            "cluster {}, under {prefix}",
            client.status().await?.cluster_id
        );
        log.record(self.start(settings, name));
        let _observer = AbortOnDropHandle::new(tokio::spawn(running::observe(client, log.clone())));
        let access = cluster.access();
        let mut run = Run::new(log.clone(), settings, access, prefix).await?;
        run.credentials = credentials.to_vec();
        run.lock = Some(lock.grant.clone());
        run.start_load().await?;
        let rounds = async {
            for _ in 0..settings.rounds {
                scenario(&mut run, cluster).await?;
                run.calm().await?;
            }
            run.finish_load().await?;
            listings::record(&run, false).await
        };
        let drill = async {
            tokio::select! {
                result = rounds => result,
                () = lock.grant.lost() => {
                    let why = lock.grant.loss().map(|loss| loss.to_string()).unwrap_or_default();
                    log.expect(KEEPS_LOCK, Err(anyhow!("{} is lost: {why}", lock.grant.scope())))
                }
            }
        };
        let ended = Box::pin(until_stopped(drill, settings, &log)).await;
        let left = async {
            // If the clients still run, the drill has ended early and has already recorded why, so
            // the error is ignored.
            drop(run.finish_load().await);
            run.caller.close_all().await?;
            running::check_all_up(&run.client().members().await?.members)
        };
        let recording = conclude(Some(left), ended, &log).await;
        Ok((recording, run.is_restart_pending))
    }
}

/// Runs a drill until it ends or a client fails. Returns `None` if the drill is interrupted.
async fn until_stopped(
    drill: impl Future<Output = Result<()>>,
    settings: &Settings,
    log: &Recorder,
) -> Option<Result<()>> {
    tokio::select! {
        result = drill => Some(result),
        error = log.background_failure() => Some(Err(error)),
        () = settings.interrupt.cancelled() => None,
    }
}

async fn conclude(
    clean_up: Option<impl Future<Output = Result<()>>>,
    ended: Option<Result<()>>,
    log: &Recorder,
) -> Recording {
    if let Some(Err(error)) = &ended {
        log.failed(error);
    }
    if let Some(clean_up) = clean_up {
        let cleaned = tokio::time::timeout(CLEAN_UP_WITHIN, clean_up).await;
        let cleaned =
            cleaned.unwrap_or_else(|_elapsed| Err(anyhow!("the cluster does not answer")));
        if let Err(error) = cleaned {
            let what =
                "all nodes are up at the end, and the drill's sessions are closed".to_owned();
            log.record(Event::Expected {
                what,
                instead: Some(format!("{error:#}")),
            });
        }
    }
    if ended.is_some() {
        log.record(Event::End);
    }
    let mut recording = log.take();
    // Drop what other tasks have recorded after the `End` event.
    if let Some(end) = recording
        .observations
        .iter()
        .rposition(|observation| observation.event == Event::End)
    {
        recording.observations.truncate(end + 1);
    }
    recording
}
