//! The runs of the user's start command. Each is an instance of the service, with a port and a log
//! of its own.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use epoch_lab::RESOURCE_DRILL;
use rustix::process::Signal;
use tokio::process::Command;

use super::shell::{self, Shell, excerpt};
use crate::launcher::ports::Ports;

/// Reads, and all requests that name no instance, go to the first one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Instance {
    First,
    Second,
}

pub(super) struct Instances {
    ports: Ports,
    logs: PathBuf,
    shells: RefCell<BTreeMap<Instance, Shell>>,
}

impl Instances {
    pub(super) fn new(logs: &Path) -> Result<Self> {
        Ok(Self {
            ports: Ports::claim()?,
            logs: logs.to_owned(),
            shells: RefCell::default(),
        })
    }

    pub(super) fn port(&self, instance: Instance) -> u16 {
        self.ports.client() + u16::from(instance == Instance::Second)
    }

    fn log(&self, instance: Instance) -> PathBuf {
        self.logs.join(match instance {
            Instance::First => format!("{RESOURCE_DRILL}.log"),
            Instance::Second => format!("{RESOURCE_DRILL}-2.log"),
        })
    }

    pub(super) fn start(&self, instance: Instance, mut command: Command) -> Result<()> {
        let log = self.log(instance);
        let file = File::options().create(true).append(true).open(&log);
        let file = file.with_context(|| format!("{}", log.display()))?;
        let shell = Shell::spawn(&mut command, &file, &file)?;
        self.shells.borrow_mut().insert(instance, shell);
        Ok(())
    }

    pub(super) fn is_running(&self, instance: Instance) -> bool {
        let mut shells = self.shells.borrow_mut();
        shells.get_mut(&instance).is_some_and(Shell::is_running)
    }

    /// Sends `signal` to all processes of the first instance.
    pub(super) fn signal(&self, signal: Signal) {
        if let Some(shell) = self.shells.borrow().get(&Instance::First) {
            shell.signal(signal);
        }
    }

    /// Sends `signal`, and waits until the instance has ended.
    pub(super) async fn stop(&self, instance: Instance, signal: Signal) {
        let shell = self.shells.borrow_mut().remove(&instance);
        if let Some(shell) = shell {
            shell.stop(signal).await;
        }
    }

    /// Fails if a start command has failed. A dead resource refuses everything, and that must not
    /// pass for a fence.
    pub(super) fn check(&self) -> Result<()> {
        for (instance, shell) in self.shells.borrow_mut().iter_mut() {
            if let Some(status) = shell.failure()? {
                let log = self.log(*instance);
                let output = excerpt(&shell::text_of(&File::open(&log)?)?);
                let log = log.display();
                bail!("--start-command failed ({status}), and printed {output}; see {log}");
            }
        }
        Ok(())
    }
}
