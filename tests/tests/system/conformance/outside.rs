//! Runs the conformance suite on git and on object stores, through the `epochctl` binary. Every
//! pause is imposed from outside that process, so `EPOCHCTL_BIN` may name a release build. Only the
//! planted bugs need a test build.

mod adapter;
mod by_hand;
mod git;
mod objects;
mod pauses;

use anyhow::{Result, ensure};
use epoch_guard::conformance::{Report, Suite};
use epoch_tests::git_server::Transport;
use epoch_tests::setting::setting;
use tokio::runtime::Runtime;

use self::adapter::{Adapter, Epochctl};
use self::git::Branches;
use self::objects::Objects;
use super::{any, is_long, passed};

const INTERLEAVINGS_SHORT: u64 = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    Git(Transport),
    GitWithHook(Transport),
    Folder,
    SeaweedFs,
}

impl Target {
    fn applies(self, case: &str) -> bool {
        match case {
            // A refused writer stores no record of its refusal.
            "refusal kept" => false,
            // Only the git hook runs on the server. The other guards run in the client, so any
            // writer can bypass them.
            "ways around the guard" => matches!(self, Self::GitWithHook(_)),
            _ => true,
        }
    }

    fn run(self, cases: &[&str], interleavings: u64, bug: Option<&'static str>) -> Result<Report> {
        let suite = Suite::new().map_err(any)?;
        let suite = suite.only(cases).with_interleavings(interleavings);
        let (runtime, epochctl) = (&Runtime::new()?, &Epochctl::new(&suite, bug)?);
        Ok(match self {
            Self::Git(transport) | Self::GitWithHook(transport) => {
                let has_hook = matches!(self, Self::GitWithHook(_));
                let store = Branches::new(epochctl, transport, has_hook)?;
                suite.run(&Adapter::new(runtime, epochctl, store))
            }
            Self::Folder => suite.run(&Adapter::new(runtime, epochctl, Objects::folder(epochctl)?)),
            Self::SeaweedFs => {
                let store = runtime.block_on(Objects::seaweedfs(epochctl))?;
                suite.run(&Adapter::new(runtime, epochctl, store))
            }
        })
    }

    /// Runs the suite. A short run has only the cases in `short`, and a few interleavings.
    fn conforms(self, short: &[&str]) -> Result<()> {
        let (mut cases, interleavings) = match (is_long()?, self) {
            (false, _) => ([short, &["interleavings"]].concat(), INTERLEAVINGS_SHORT),
            (true, Self::SeaweedFs) => (Suite::names().collect(), 100),
            (true, _) => (Suite::names().collect(), 500),
        };
        cases.retain(|case| self.applies(case));
        let interleavings = setting("EPOCHD_INTERLEAVINGS", interleavings)?;
        passed(
            &format!("{self:?}"),
            &self.run(&cases, interleavings, None)?,
        )
    }

    /// Plants `bug`, and checks that `case` fails with this symptom, and not because the adapter
    /// broke.
    fn catches(self, bug: &'static str, case: &str, symptom: &str) -> Result<()> {
        let report = self.run(&[case], 0, Some(bug))?;
        let is_caught = report.failures().any(|(_, why)| why.contains(symptom));
        ensure!(is_caught, "{bug} did not show as {symptom:?}\n{report}");
        Ok(())
    }

    fn catches_a_late_write(self, bug: &'static str) -> Result<()> {
        self.catches(bug, "takeover at every step", "a late write changed")
    }
}

#[test]
#[ignore = "needs tools (shell): run scripts/test all"]
fn git_conforms_over_a_path() -> Result<()> {
    Target::Git(Transport::Path).conforms(&["both arrival orders", "changed payload"])
}

#[test]
#[ignore = "needs tools (shell): run scripts/test all"]
fn git_with_the_hook_conforms_over_http() -> Result<()> {
    Target::GitWithHook(Transport::Http).conforms(&["forked epoch", "void incarnation"])
}

#[test]
#[ignore = "needs tools (shell): run scripts/test all"]
fn a_folder_conforms() -> Result<()> {
    Target::Folder.conforms(&["barrier", "replay", "failed write", "crash at every step"])
}

#[test]
#[ignore = "needs tools (shell): run scripts/test all"]
fn a_forced_fence_ref_is_caught() -> Result<()> {
    Target::Git(Transport::Path).catches_a_late_write("fence-forced")
}

#[test]
#[ignore = "needs tools (shell): run scripts/test all"]
fn a_hook_that_accepts_a_non_atomic_push_is_caught() -> Result<()> {
    let (case, symptom) = (
        "ways around the guard",
        "a non-atomic push: the server accepted",
    );
    Target::GitWithHook(Transport::Path).catches("hook-without-atomic", case, symptom)
}

#[test]
#[ignore = "needs tools (shell): run scripts/test all"]
fn an_overwritten_pointer_in_a_folder_is_caught() -> Result<()> {
    Target::Folder.catches_a_late_write("pointer-overwritten")
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "needs tools (shell): run scripts/test long"]
    fn git_conforms_over_http() -> Result<()> {
        Target::Git(Transport::Http).conforms(&["barrier", "replay", "failed write"])
    }

    #[test]
    #[ignore = "needs tools (shell): run scripts/test long"]
    fn git_with_the_hook_conforms_over_a_path() -> Result<()> {
        Target::GitWithHook(Transport::Path)
            .conforms(&["invalid certificates", "ways around the guard"])
    }

    #[test]
    #[ignore = "needs tools (shell, s3): run scripts/test long"]
    fn seaweedfs_conforms() -> Result<()> {
        Target::SeaweedFs.conforms(&["barrier", "replay"])
    }

    #[test]
    #[ignore = "needs tools (shell, s3): run scripts/test long"]
    fn an_overwritten_pointer_in_seaweedfs_is_caught() -> Result<()> {
        Target::SeaweedFs.catches_a_late_write("pointer-overwritten")
    }
}
