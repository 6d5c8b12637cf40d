//! What all questions share: new scopes and values, writes that are read back, and the findings.
//!
//! Invariant: a write counts as stored or refused only if the read confirms what the writer was
//! told.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_core::Scope;
use epoch_lab::{Event, Finding, Mistake, Outcome, Question};
use rustix::process::Signal;

use super::checked::{Checked, Miss};
use super::commands::{Commands, Reply};
use super::holder::Holder;
use super::instances::Instance;
use super::shell::excerpt;
use crate::access::Access;
use crate::caller::HeldGrant;
use crate::recorder::Recorder;
use crate::settings::{Settings, UserResource};

/// The TTL of the drill's main session. A killed drill's scopes are free after this time.
const TTL: Duration = Duration::from_secs(30);
/// A value is `v`, the run's id, and a counter with this many digits.
const COUNTER_DIGITS: usize = 8;

/// The mistakes that let a late write pass in many checks, whatever those checks vary.
const ADMIT_LATE_WRITES: [Mistake; 4] = [
    Mistake::NoFence,
    Mistake::FencePerHolder,
    Mistake::HolderNameTrusted,
    Mistake::WrongOrder,
];
/// The other mistakes after which a write's answer says little about the check that sent it.
const SPOIL_ANSWERS: [Mistake; 6] = [
    Mistake::FalseSuccess,
    Mistake::FalseRefusal,
    Mistake::RoundedEpoch,
    Mistake::EqualEpochsRefused,
    Mistake::OneKeyTrusted,
    Mistake::RightfulRefused,
];

pub(crate) struct Examiner<'a> {
    pub(super) commands: Commands<'a>,
    pub(super) access: &'a Access,
    pub(super) holder: Holder,
    /// A session with another holder's name.
    pub(super) stranger: Holder,
    /// Whether no service is between the commands and the store.
    pub(super) is_direct: bool,
    pub(super) log: &'a Recorder,
    /// Sets this run's keys and values apart from those of other runs on the same store. So it
    /// does not come from the seed.
    id: String,
    counter: Cell<u32>,
    /// The value that each scope had at its last read.
    values: RefCell<BTreeMap<Scope, String>>,
    mistakes: RefCell<BTreeSet<Mistake>>,
}

impl<'a> Examiner<'a> {
    /// Opens the sessions, and runs the start command.
    pub(crate) async fn start(
        resource: &'a UserResource,
        settings: &Settings,
        access: &'a Access,
        is_own: bool,
        log: &'a Recorder,
    ) -> Result<Self> {
        let holder = Holder::open(access, resource, &access.holder, TTL).await?;
        // A principal may use only the names below its own.
        let name = match is_own {
            true => "stranger".to_owned(),
            false => format!("{}/stranger", access.holder),
        };
        let stranger = Holder::open(access, resource, &name, TTL).await?;
        let commands = Commands::new(resource, access, is_own, &settings.folder)?;
        commands.write_bundles(&holder.client).await?;
        commands.start(Instance::First)?;
        Ok(Self {
            commands,
            access,
            holder,
            stranger,
            // Without a start command, only the other commands learn a private cluster's pin.
            is_direct: resource.is_direct || is_own && resource.start.is_none(),
            log,
            id: format!("{:08x}", fastrand::u32(..)),
            counter: Cell::new(0),
            values: RefCell::default(),
            mistakes: RefCell::default(),
        })
    }

    /// Goes on with a restored cluster, and without the stranger.
    pub(super) async fn reconnect(&mut self) -> Result<()> {
        let (access, resource) = (self.access, self.commands.resource);
        self.holder = Holder::open(access, resource, &access.holder, TTL).await?;
        self.commands.write_bundles(&self.holder.client).await
    }

    /// Stops the resource, and closes the sessions.
    pub(crate) async fn finish(self) {
        let stop = |instance| self.commands.instances.stop(instance, Signal::TERM);
        tokio::join!(
            stop(Instance::First),
            stop(Instance::Second),
            self.holder.close(),
            self.stranger.close()
        );
    }

    fn next(&self) -> u32 {
        self.counter.update(|counter| counter + 1);
        self.counter.get()
    }

    /// Returns a scope that no run has used.
    pub(super) fn new_scope(&self) -> Result<Scope> {
        let prefix = &self.commands.resource.prefix;
        Ok(format!("{prefix}drill-{}-{}", self.id, self.next()).parse()?)
    }

    /// Acquires a scope that no run has used.
    pub(super) async fn new_grant(&self) -> Result<HeldGrant> {
        self.holder.acquire(&self.new_scope()?).await
    }

    pub(super) fn new_value(&self) -> String {
        format!("v{}{:0COUNTER_DIGITS$}", self.id, self.next())
    }

    /// Returns the drill's value in the read command's output, and that command's reply. The
    /// command may fail.
    pub(super) async fn try_read(&self, scope: &Scope) -> Result<(Option<String>, Reply)> {
        let reply = self.commands.read(scope).await?;
        let start = format!("v{}", self.id);
        let starts = reply.output.match_indices(&start).map(|(at, _)| at);
        let values =
            starts.filter_map(|at| reply.output.get(at..at + start.len() + COUNTER_DIGITS));
        let mut values: BTreeSet<_> = values.map(str::to_owned).collect();
        let value = values.pop_first().filter(|_| reply.is_accepted);
        ensure!(
            values.is_empty(),
            "--read-command must print only the current value of {scope}, but printed several: {}",
            excerpt(&reply.output)
        );
        Ok((value, reply))
    }

    /// Like `try_read`, but the command may fail only if the scope has had no value, as with a 404.
    async fn read_fully(&self, scope: &Scope) -> Result<(Option<String>, Reply)> {
        let (value, reply) = self.try_read(scope).await?;
        let mut known = self.values.borrow_mut();
        ensure!(
            reply.is_accepted || !known.contains_key(scope),
            "cannot read {scope}: {}",
            reply.shown()
        );
        known.extend(value.clone().map(|value| (scope.clone(), value)));
        Ok((value, reply))
    }

    /// Returns a scope's value.
    pub(super) async fn read(&self, scope: &Scope) -> Result<Option<String>> {
        Ok(self.read_fully(scope).await?.0)
    }

    /// Writes a new value, and confirms the reply by a read.
    pub(super) async fn write(&self, scope: &Scope, certificate: &str) -> Checked<Reply> {
        self.write_at(Instance::First, scope, certificate).await
    }

    async fn write_at(
        &self,
        instance: Instance,
        scope: &Scope,
        certificate: &str,
    ) -> Checked<Reply> {
        let value = self.new_value();
        let reply = self
            .commands
            .send(instance, scope, certificate, Some(&value))
            .await?;
        self.confirm(scope, &value, reply).await
    }

    /// Reads `scope`, and compares the result with the `reply` to the write of `value`.
    pub(super) async fn confirm(&self, scope: &Scope, value: &str, reply: Reply) -> Checked<Reply> {
        let before = self.values.borrow().get(scope).cloned();
        let (now, read) = self.read_fully(scope).await?;
        let (mistake, effect) = match reply.is_accepted {
            true if now.as_deref() != Some(value) => (Mistake::FalseSuccess, "lacks its value"),
            false if now != before => (Mistake::FalseRefusal, "shows a change"),
            _ => return Ok(reply),
        };
        let (write, read) = (reply.shown(), read.shown());
        let seen = format!("at a write to {scope}, {write}; but the read {effect}: {read}");
        Err(Miss::Wrong(mistake, seen))
    }

    /// Writes as a scope's current holder.
    pub(super) async fn write_rightly(&self, grant: &HeldGrant) -> Checked<()> {
        self.write_rightly_at(Instance::First, grant).await
    }

    pub(super) async fn write_rightly_at(
        &self,
        instance: Instance,
        grant: &HeldGrant,
    ) -> Checked<()> {
        let reply = self
            .write_at(instance, &grant.scope, &grant.certificate)
            .await?;
        match reply.is_accepted {
            true => Ok(()),
            false => Err(Miss::Refused(refusal_of(grant, &reply))),
        }
    }

    /// Writes as `old`, whom the resource must refuse, because it has seen `new`.
    pub(super) async fn write_late(
        &self,
        old: &HeldGrant,
        new: &HeldGrant,
        mistake: Mistake,
    ) -> Checked<Reply> {
        let reply = self.write(&old.scope, &old.certificate).await?;
        if !reply.is_accepted {
            return Ok(reply);
        }
        let cause = self.cause_of_late_writes();
        Err(Miss::Wrong(
            cause.unwrap_or(mistake),
            late_write_of(old, new),
        ))
    }

    pub(super) fn cause_of_late_writes(&self) -> Option<Mistake> {
        ADMIT_LATE_WRITES.into_iter().find(|cause| self.has(*cause))
    }

    /// Lets a check go on only if the resource has got the plain cases right. Otherwise the check
    /// would blame a known mistake on the thing that it varies.
    pub(super) fn demand_basics(&self) -> Checked<()> {
        let mut causes = ADMIT_LATE_WRITES.into_iter().chain(SPOIL_ANSWERS);
        match causes.any(|cause| self.has(cause)) {
            true => Err(Miss::spoiled()),
            false => Ok(()),
        }
    }

    pub(super) fn has(&self, mistake: Mistake) -> bool {
        self.mistakes.borrow().contains(&mistake)
    }

    /// Returns `cause` if that mistake is already known, because it explains `otherwise` too.
    pub(super) fn unless(&self, cause: Mistake, otherwise: Mistake) -> Mistake {
        if self.has(cause) { cause } else { otherwise }
    }

    /// Blames `mistake` for the refusal of a current holder, unless the resource is known to refuse
    /// current holders anyway.
    pub(super) fn blame_refusal(&self, mistake: Mistake, seen: String) -> Miss {
        Miss::Wrong(self.unless(Mistake::RightfulRefused, mistake), seen)
    }

    /// Records a check's result. Returns whether the check passed.
    pub(super) fn note(&self, question: Question, what: &str, checked: Checked) -> Result<bool> {
        let is_explained = self.has(Mistake::EqualEpochsRefused) || self.has(Mistake::RoundedEpoch);
        let (outcome, seen, mistake) = match checked {
            Ok(seen) => (Outcome::Passed, seen, None),
            Err(Miss::Wrong(mistake, seen)) => (Outcome::Failed, seen, Some(mistake)),
            Err(Miss::Refused(seen)) if is_explained => (Outcome::Untested, seen, None),
            Err(Miss::Refused(seen)) => (Outcome::Failed, seen, Some(Mistake::RightfulRefused)),
            Err(Miss::Untested(why)) => (Outcome::Untested, why, None),
            Err(Miss::Skipped(why)) => (Outcome::Skipped, why, None),
            Err(Miss::Error(error)) => return Err(error),
        };
        self.mistakes.borrow_mut().extend(mistake);
        self.log.record(Event::Finding(Finding {
            question,
            what: what.to_owned(),
            outcome,
            seen,
            mistake,
        }));
        Ok(outcome == Outcome::Passed)
    }
}

/// Describes a late write that the resource has accepted.
pub(super) fn late_write_of(old: &HeldGrant, new: &HeldGrant) -> String {
    format!(
        "{} stored a write at epoch {} after it had seen epoch {}",
        old.scope, old.epoch, new.epoch
    )
}

/// Describes the refusal of a scope's current holder.
pub(super) fn refusal_of(grant: &HeldGrant, reply: &Reply) -> String {
    let HeldGrant { scope, epoch, .. } = grant;
    let reply = reply.shown();
    format!("the current holder of {scope}, at epoch {epoch}, was refused: {reply}")
}
