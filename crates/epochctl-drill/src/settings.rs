//! Where and how drills run.

use std::path::PathBuf;
use std::{env, fmt};

use tokio_util::sync::CancellationToken;

use crate::recorder::OnStep;
use crate::running::RunningCluster;

const GATEWAY: &str = "epoch-gateway";

/// A user's resource, as the drill `resource` reaches it. Each command is a shell script.
#[derive(Debug, Clone)]
pub struct UserResource {
    /// Runs the resource's service, or configures the resource and exits.
    pub start: Option<String>,
    /// Whether the user has stated that no service is between the commands and the store.
    pub is_direct: bool,
    /// Makes one write.
    pub write: String,
    /// Prints a scope's value.
    pub read: String,
    /// Raises a scope's fence without a write.
    pub barrier: Option<String>,
    /// What the resource's scopes begin with.
    pub prefix: String,
    /// The audience that the resource demands.
    pub audience: Option<String>,
    /// The number of signatures that the resource demands.
    pub signatures: u32,
}

/// Where drills run.
#[derive(Debug, Clone)]
pub enum Target {
    /// Each drill runs on a new cluster of this `epochd` program.
    Own(PathBuf),
    /// The drills run on a cluster that is in use.
    Running(Box<RunningCluster>),
}

impl Target {
    /// Finds the gateway's program. If `EPOCH_GATEWAY_BIN` is not set, looks beside the drill's
    /// `epochd`, beside this program, and on the `PATH`.
    pub(crate) fn gateway_program(&self) -> Option<PathBuf> {
        if let Some(file) = env::var_os("EPOCH_GATEWAY_BIN") {
            return std::path::absolute(file).ok().filter(|file| file.is_file());
        }
        let epochd = match self {
            Self::Own(epochd) => Some(epochd.clone()),
            Self::Running(_) => None,
        };
        let siblings = epochd.into_iter().chain(env::current_exe());
        let path = env::var_os("PATH").unwrap_or_default();
        siblings
            .map(|sibling| sibling.with_file_name(GATEWAY))
            .chain(env::split_paths(&path).map(|folder| folder.join(GATEWAY)))
            .find(|file| file.is_file())
    }
}

/// A flag of `epochctl`, such as `--ca` or `--token-file`, and its file.
pub type CredentialFile = (&'static str, PathBuf);

/// How drills run.
#[derive(Clone)]
pub struct Settings {
    /// Where the drills run.
    pub target: Target,
    /// The resource that the drill `resource` questions.
    pub resource: Option<UserResource>,
    /// The seed that decides which nodes are harmed, for how long, and which calls the clients
    /// make.
    pub seed: u64,
    /// The number of clients.
    pub clients: usize,
    /// How often a drill repeats its faults.
    pub rounds: u32,
    /// A failed drill leaves its nodes' logs here.
    pub folder: PathBuf,
    /// Called with each step of a drill, as text.
    pub on_step: OnStep,
    /// Cancelling this token ends the drill early. The recording then has no `end` event.
    pub interrupt: CancellationToken,
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("seed", &self.seed)
            .finish_non_exhaustive()
    }
}
