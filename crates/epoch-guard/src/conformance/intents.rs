//! These cases test intents, and what a refusal leaves behind. They send one request at a time.

use epoch_core::Reason;

use super::harness::{
    ScopeWriter, SuiteRun, admitted, refused, replayed, same, superseded, within,
};
use super::resource::{Answer, Change, Failure, KeptRefusal, Request};

/// A retry with the same intent must get the first answer, and have no effect. A retry without an
/// intent is a new write.
pub(super) fn replay(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    const QUOTED: &str = "it's \"caf\u{e9}\" \\ $1 %s";
    let (scope, old, new) = suite.old_and_new()?;
    suite.append(&old, QUOTED, 1)?;
    suite.append(&old, "second", 2)?;
    for writer in [&old, &new] {
        suite.expect("the retry", &writer.retry(QUOTED), &replayed(QUOTED, 1))?;
    }
    suite.expect("the late retry", &old.retry(QUOTED), &superseded(true))?;
    let unnamed = new.write("again", |write| write.intent_id = None);
    for revision in [3, 4] {
        let what = "a write without an intent";
        suite.expect(what, &unnamed, &admitted("again", revision))?;
    }
    suite.expect_entries(&scope, 42, &[QUOTED, "second", "again", "again"])?;
    Ok(String::new())
}

fn reuse(by: &ScopeWriter, id: &str) -> Request {
    by.write("changed", |write| write.intent_id = Some(id.to_owned()))
}

fn stale(by: &ScopeWriter) -> Request {
    by.write("stale", |write| write.expected_revision = Some(0))
}

/// An intent id is bound to its first payload.
pub(super) fn changed_payload(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let (scope, old, _) = suite.old_and_new()?;
    suite.append(&old, "first", 1)?;
    let reused = refused(Reason::IntentReused);
    suite.expect("another payload", &reuse(&old, "first"), &reused)?;
    suite.expect("the retry", &old.retry("first"), &replayed("first", 1))?;
    suite.expect_entries(&scope, 41, &["first"])?;
    Ok(String::new())
}

/// A business write that fails leaves no data and no intent, and does not raise the fence.
pub(super) fn failed_write(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let (scope, old, new) = suite.old_and_new()?;
    suite.append(&old, "old", 1)?;
    let failing = new.write("new", |write| write.change = Change::AppendAndFail);
    suite.expect("the failing write", &failing, &Answer::Failed)?;
    suite.expect_entries(&scope, 41, &["old"])?;
    suite.append(&new, "new", 2)?;
    suite.expect_entries(&scope, 42, &["old", "new"])?;
    Ok(String::new())
}

/// A write with a higher epoch must shut out the old holder, even if that write is a replay or is
/// refused.
pub(super) fn raised_fence(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    type Make = fn(&ScopeWriter) -> Request;
    let requests: [(Make, Answer); 3] = [
        (|new| new.retry("old"), replayed("old", 1)),
        (|new| reuse(new, "old"), refused(Reason::IntentReused)),
        (stale, refused(Reason::RevisionMismatch)),
    ];
    for (request, answer) in requests {
        let (scope, old, new) = suite.old_and_new()?;
        suite.append(&old, "old", 1)?;
        suite.expect("the new holder's write", &request(&new), &answer)?;
        let what = format!("the late write after {answer:?}");
        suite.expect(&what, &old.append("late"), &superseded(false))?;
        suite
            .expect_entries(&scope, 42, &["old"])
            .map_err(within(what))?;
    }
    Ok(String::new())
}

/// Each refusal is recorded once, although its transaction was rolled back.
pub(super) fn refusal_kept(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let (scope, old, new) = suite.old_and_new()?;
    suite.append(&new, "new", 1)?;
    let nobody = ScopeWriter {
        certificate: None,
        ..old.clone()
    };
    let mut expected = Vec::new();
    for (request, reason, epoch) in [
        (old.append("late"), Reason::EpochSuperseded, Some(41)),
        (old.barrier(), Reason::EpochSuperseded, Some(41)),
        (reuse(&new, "new"), Reason::IntentReused, Some(42)),
        (stale(&new), Reason::RevisionMismatch, Some(42)),
        (nobody.append("bare"), Reason::CertificateInvalid, None),
    ] {
        suite.expect("the answer", &request, &refused(reason))?;
        let kept = KeptRefusal {
            reason: reason.as_str().to_owned(),
            holder: epoch.map(|epoch| format!("worker-{epoch}")),
            epoch,
            intent: request.write.and_then(|write| write.intent_id),
        };
        expected.insert(0, kept);
        let found = suite.resource.refusals(&scope)?;
        same("the refusals kept", &found, &expected)?;
    }
    Ok(String::new())
}
