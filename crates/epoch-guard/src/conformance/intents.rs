//! Cases about intents and about what a refusal leaves behind, one request at a time.

use epoch_core::Reason;

use super::bench::{Bench, Writer, admitted, refused, replayed, same, superseded, within};
use super::resource::{Answer, Change, Failure, KeptRefusal, Request};

/// A retry gets the first answer and has no effect. Without an intent it is a new write.
pub(super) fn replay(bench: &mut Bench<'_>) -> Result<String, Failure> {
    const QUOTED: &str = "it's \"caf\u{e9}\" \\ $1 %s";
    let (scope, old, new) = bench.old_and_new()?;
    bench.append(&old, QUOTED, 1)?;
    bench.append(&old, "second", 2)?;
    for writer in [&old, &new] {
        bench.expect("the retry", &writer.retry(QUOTED), &replayed(QUOTED, 1))?;
    }
    bench.expect("the late retry", &old.retry(QUOTED), &superseded(true))?;
    let unnamed = new.write("again", |write| write.intent_id = None);
    for revision in [3, 4] {
        let what = "a write without an intent";
        bench.expect(what, &unnamed, &admitted("again", revision))?;
    }
    bench.holds(&scope, 42, &[QUOTED, "second", "again", "again"])?;
    Ok(String::new())
}

fn reuse(by: &Writer, id: &str) -> Request {
    by.write("changed", |write| write.intent_id = Some(id.to_owned()))
}

fn stale(by: &Writer) -> Request {
    by.write("stale", |write| write.expected_revision = Some(0))
}

/// An intent id is bound to its first payload.
pub(super) fn changed_payload(bench: &mut Bench<'_>) -> Result<String, Failure> {
    let (scope, old, _) = bench.old_and_new()?;
    bench.append(&old, "first", 1)?;
    let reused = refused(Reason::IntentReused);
    bench.expect("another payload", &reuse(&old, "first"), &reused)?;
    bench.expect("the retry", &old.retry("first"), &replayed("first", 1))?;
    bench.holds(&scope, 41, &["first"])?;
    Ok(String::new())
}

/// A business write that fails leaves no data and no intent, and does not raise the fence.
pub(super) fn failed_write(bench: &mut Bench<'_>) -> Result<String, Failure> {
    let (scope, old, new) = bench.old_and_new()?;
    bench.append(&old, "old", 1)?;
    let failing = new.write("new", |write| write.change = Change::AppendAndFail);
    bench.expect("the failing write", &failing, &Answer::Failed)?;
    bench.holds(&scope, 41, &["old"])?;
    bench.append(&new, "new", 2)?;
    bench.holds(&scope, 42, &["old", "new"])?;
    Ok(String::new())
}

/// A higher epoch shuts out the old holder even if its own write is a replay or is refused.
pub(super) fn raised_fence(bench: &mut Bench<'_>) -> Result<String, Failure> {
    type Make = fn(&Writer) -> Request;
    let requests: [(Make, Answer); 3] = [
        (|new| new.retry("old"), replayed("old", 1)),
        (|new| reuse(new, "old"), refused(Reason::IntentReused)),
        (stale, refused(Reason::RevisionMismatch)),
    ];
    for (request, answer) in requests {
        let (scope, old, new) = bench.old_and_new()?;
        bench.append(&old, "old", 1)?;
        bench.expect("the new holder's write", &request(&new), &answer)?;
        let what = format!("the late write after {answer:?}");
        bench.expect(&what, &old.append("late"), &superseded(false))?;
        bench.holds(&scope, 42, &["old"]).map_err(within(what))?;
    }
    Ok(String::new())
}

/// Each refusal is kept once, although its transaction was rolled back.
pub(super) fn refusal_kept(bench: &mut Bench<'_>) -> Result<String, Failure> {
    let (scope, old, new) = bench.old_and_new()?;
    bench.append(&new, "new", 1)?;
    let nobody = Writer {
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
        bench.expect("the answer", &request, &refused(reason))?;
        let kept = KeptRefusal {
            reason: reason.as_str().to_owned(),
            holder: epoch.map(|epoch| format!("worker-{epoch}")),
            epoch,
            intent: request.write.and_then(|write| write.intent_id),
        };
        expected.insert(0, kept);
        let found = bench.resource.refusals(&scope)?;
        same("the refusals kept", &found, &expected)?;
    }
    Ok(String::new())
}
