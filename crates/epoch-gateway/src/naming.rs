//! What becomes of a write that neither its caller nor its rule has named.
//!
//! **Invariant:** the gateway never guesses whether an equal write is a retry. A wrong guess skips
//! an action or repeats one. So where a retry is to be expected, an unnamed write takes the name of
//! its step, or is refused.

use epoch_core::{IntentId, Reason};
use uuid::fmt::Hyphenated;

use crate::refusal::{Refusal, Result};

const UPGRADE_STEP: &str =
    r#"(upgrade step "Name each write through a gateway" in the changelog of 0.3.0)"#;
const HOW_TO_NAME: &str = "give it an intent id, in Idempotency-Key, in epochd/intent or by the \
    `intent` of its route or tool; if it is harmless to repeat, set `repeatable` or `read_only` there";

/// What the caller says about the block of work that makes a call.
#[derive(Clone, Default)]
pub(crate) struct Block {
    /// The intent id of the step, if the block is one.
    pub(crate) step: Option<String>,
    /// The intent id of the task, if the block is an attempt of one.
    pub(crate) task: Option<String>,
    /// Whether an equal call of the block got no answer.
    pub(crate) is_unanswered: bool,
}

/// Where a write's intent id comes from.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Naming {
    /// The caller or the rule has named the write, or the rule says that it needs no name.
    Declared,
    /// The write has the name of its step.
    Step,
    /// The write has no name, so its repetition would be sent.
    Missing,
}

impl Naming {
    /// The value of `Epoch-Step` or `epochd/step` in the answer to a write.
    pub(crate) fn step_mark(self, is_done: bool) -> Option<&'static str> {
        (self == Self::Step).then_some(if is_done { "done" } else { "taken" })
    }

    /// The message for a caller that gets an earlier call's error as a replay.
    pub(crate) fn failed_before(self) -> String {
        let cause =
            "this request has failed before, and may have had an effect, so it was not sent again";
        match self {
            Self::Step => format!(
                "{cause}; to send it again, use a new step, or list an error that has no effect \
                 in `not_done` {UPGRADE_STEP}"
            ),
            Self::Declared | Self::Missing => format!(
                "{cause}; to send it again, correct its body or arguments, give it another intent \
                 id unless the route sets that, or have an operator run `epoch-gateway reopen`"
            ),
        }
    }
}

impl Block {
    /// The id that all attempts of the block's step or task share.
    pub(crate) fn task_intent(&self) -> Option<IntentId> {
        let id = self.step.as_ref().or(self.task.as_ref())?;
        let id = IntentId::parse(id).ok()?;
        crate::library_ids::is_of_task(id.as_str()).then_some(id)
    }

    /// Returns the intent id of an unnamed write, or refuses the write.
    pub(crate) fn name_write(&self) -> Result<(Option<IntentId>, Naming)> {
        if self.step.is_some() {
            let wrong =
                || Refusal::invalid("Epoch-Step or epochd/step must be the step's task intent");
            // The bare id may name the step's write to a database that is also the ledger.
            let id = format!("{}:unnamed", self.task_intent().ok_or_else(wrong)?.as_str());
            let id = IntentId::parse(&id).map_err(Refusal::invalid)?;
            return Ok((Some(id), Naming::Step));
        }
        if self.task.is_some() {
            let detail = format!(
                "this write has no name, so a retry of its task would repeat it: {HOW_TO_NAME} \
                 {UPGRADE_STEP}"
            );
            return Err(Refusal::new(Reason::IntentRequired, detail));
        }
        if self.is_unanswered {
            return Err(unanswered());
        }
        Ok((None, Naming::Missing))
    }

    /// Refuses an `Idempotency-Key` that may be new in each attempt of the block.
    ///
    /// Stripe's SDKs give each POST a random UUID, bare or after `-retry-`. Nothing tells that from
    /// a UUID that names the action, so neither is accepted.
    pub(crate) fn refuse_random_key(&self, key: &str) -> Result<()> {
        let tail = key.rsplit_once("-retry-").map_or(key, |(_, tail)| tail);
        let is_retried = self.step.is_some() || self.task.is_some();
        if !is_retried || tail.parse::<Hyphenated>().is_err() {
            return Ok(());
        }
        let detail = format!(
            "the Idempotency-Key is a bare UUID, as an SDK makes up for each call, so a retry of \
             this task or step could repeat the write; give the SDK a key that names the action, \
             such as the task intent or order-UUID {UPGRADE_STEP}"
        );
        Err(Refusal::new(Reason::IntentRequired, detail))
    }
}

/// The refusal for the repetition of an unnamed write that got no answer.
pub(crate) fn unanswered() -> Refusal {
    let detail = format!(
        "an equal write got no answer and may have taken effect, so this one was not forwarded; \
         check what became of that write; so that a write can be retried, {HOW_TO_NAME} \
         {UPGRADE_STEP}"
    );
    Refusal::new(Reason::CallInDoubt, detail)
}

/// The refusal for a step's second unnamed write.
pub(crate) fn second_in_step() -> Refusal {
    let detail = format!(
        "only one write can take the name of its step, and another has taken it, perhaps with \
         other content or credentials in an earlier attempt; if this is a new action, \
         {HOW_TO_NAME} {UPGRADE_STEP}"
    );
    Refusal::new(Reason::IntentReused, detail)
}
