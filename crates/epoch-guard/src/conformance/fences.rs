//! These cases test certificates and fences. They send one request at a time.

use epoch_core::{Reason, Scope, epoch_time};

use super::harness::{ScopeWriter, SuiteRun, admitted, refused, same, superseded, within};
use super::issuer::SuiteIssuer;
use super::resource::{Answer, Change, Failure, State};

const DAY_S: u64 = 86_400;

/// A request with an invalid certificate must not write, raise the fence, or get a stored outcome.
pub(super) fn invalid_certificates(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let (scope, old, _) = suite.old_and_new()?;
    suite.append(&old, "first", 1)?;
    let certificates = invalid(&suite.issuer, &scope)?;
    let count = certificates.len();
    for (what, certificate) in certificates {
        let scope = scope.clone();
        let writer = ScopeWriter { scope, certificate };
        for request in [
            writer.write("new", |write| write.expected_revision = Some(1)),
            writer.write("new", |write| write.expected_revision = Some(0)),
            writer.retry("first"),
            writer.write("other", |write| write.intent_id = Some("first".to_owned())),
            writer.barrier(),
        ] {
            suite.expect(what, &request, &refused(Reason::CertificateInvalid))?;
        }
        let unchanged = suite.expect_entries(&writer.scope, 41, &["first"]);
        unchanged.map_err(within(what))?;
    }
    Ok(format!("{count} kinds"))
}

fn invalid(
    issuer: &SuiteIssuer,
    scope: &Scope,
) -> Result<Vec<(&'static str, Option<String>)>, Failure> {
    let fence = |epoch| issuer.fence(epoch, Some("worker"));
    let dated = |issued_at_s| issuer.sign(&issuer.claims(scope, fence(42)?, issued_at_s)?);
    let valid = dated(issuer.now_s)?;
    let higher = issuer.certificate(scope, fence(43)?)?;
    let (signed, signature) = valid.rsplit_once('.').ok_or("no signature")?;
    let (higher, _) = higher.rsplit_once('.').ok_or("no signature")?;
    let (first, rest) = signature.split_at(1);
    let changed = format!("{signed}.{}{rest}", if first == "A" { 'B' } else { 'A' });
    let claims = issuer.claims(scope, fence(42)?, issuer.now_s)?;
    let foreign = SuiteIssuer::new()?.sign(&claims)?;
    let elsewhere = issuer.sign(&claims.with_audiences(vec!["another-resource".to_owned()])?)?;
    // An epoch is a time in milliseconds, shifted by 10 bits.
    let next_week = epoch_time::floor_at((issuer.now_s + 7 * DAY_S) * 1_000);
    let far = issuer.certificate(scope, fence(next_week)?)?;
    let texts = [
        ("an empty certificate", String::new()),
        (
            "text that is no certificate",
            "it's \\ no\0token".to_owned(),
        ),
        ("a certificate without a signature", format!("{signed}.")),
        ("a changed signature", changed),
        ("a changed epoch", format!("{higher}.{signature}")),
        ("an unknown key", foreign),
        ("another audience", elsewhere),
        ("an expired certificate", dated(issuer.now_s - DAY_S)?),
        ("a certificate of tomorrow", dated(issuer.now_s + DAY_S)?),
        ("an epoch of next week", far),
    ];
    let texts = texts.into_iter().map(|(what, text)| (what, Some(text)));
    Ok(texts.chain([("no certificate", None)]).collect())
}

/// The scope comes from the resource, and is compared byte for byte.
pub(super) fn another_scope(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let base = suite.scope()?;
    let scope = Scope::parse(&format!("{base}/caf\u{e9}"))?;
    suite.append(&suite.writer(&scope, 41)?, "first", 1)?;
    for suffix in ["/other", "", "/caf\u{e9}/x", "/Caf\u{e9}", "/cafe\u{301}"] {
        let other = Scope::parse(&format!("{base}{suffix}"))?;
        let outsider = ScopeWriter {
            scope: scope.clone(),
            ..suite.writer(&other, 42)?
        };
        let what = format!("a certificate for {other:?}");
        let unnamed = outsider.write("stray", |write| write.intent_id = None);
        for request in [unnamed, outsider.retry("first"), outsider.barrier()] {
            suite.expect(&what, &request, &refused(Reason::CertificateInvalid))?;
        }
        same(&what, &suite.resource.read(&other)?, &State::default())?;
        // The other scope has its own fence, revision and intents.
        suite.append(&suite.writer(&other, 7)?, "first", 1)?;
    }
    suite.expect_entries(&scope, 41, &["first"])?;
    Ok(String::new())
}

/// The old holder may write until the new epoch has reached the resource. After that, its writes
/// must be refused.
pub(super) fn both_arrival_orders(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let (scope, old, new) = suite.old_and_new()?;
    suite.append(&old, "old", 1)?;
    suite.append(&old, "old again", 2)?;
    suite.append(&new, "new", 3)?;
    suite.expect("the late write", &old.append("late"), &superseded(false))?;
    suite.expect_entries(&scope, 42, &["old", "old again", "new"])?;

    let (scope, old, new) = suite.old_and_new()?;
    suite.append(&new, "new", 1)?;
    suite.expect("the late write", &old.append("late"), &superseded(false))?;
    // This catches a faulty guard that skips the comparison of epochs for a certificate that it has
    // already verified and cached.
    let issuer = &suite.issuer;
    let fence = suite.issuer.fence(42, Some("worker-42"))?;
    let renewed = issuer.sign(&issuer.claims(&scope, fence, issuer.now_s + 1)?)?;
    suite.append(&ScopeWriter::new(&scope, renewed), "renewed", 2)?;
    suite.expect_entries(&scope, 42, &["new", "renewed"])?;
    Ok(String::new())
}

/// A barrier must shut out the old holder without writing any data, whether or not the barrier's
/// certificate names a holder.
pub(super) fn barrier(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let (scope, old, new) = suite.old_and_new()?;
    suite.append(&old, "old", 1)?;
    let holderless = suite.issuer.fence(43, None)?;
    let revoked = ScopeWriter::new(&scope, suite.issuer.certificate(&scope, holderless)?);
    for (before, after, epoch) in [(&old, &new, 42), (&new, &revoked, 43)] {
        for raised in [true, false] {
            let what = format!("the barrier at {epoch}");
            suite.expect(&what, &after.barrier(), &Answer::Advanced { raised })?;
        }
        suite.expect("the late write", &before.append("late"), &superseded(false))?;
        suite.expect("the late barrier", &before.barrier(), &superseded(false))?;
        suite.expect_entries(&scope, epoch, &["old"])?;
    }
    let invalid = refused(Reason::CertificateInvalid);
    suite.expect("a holderless write", &revoked.append("nobody"), &invalid)?;
    suite.append(&suite.writer(&scope, 44)?, "next", 2)?;
    suite.expect_entries(&scope, 44, &["old", "next"])?;
    Ok(String::new())
}

/// If two grants have the same epoch, only the first is admitted. That grant may present any number
/// of different certificates.
pub(super) fn forked_epoch(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let scope = suite.scope()?;
    let issuer = &suite.issuer;
    let writer = |holder, issued_at_s| -> Result<ScopeWriter, Failure> {
        let claims = issuer.claims(&scope, issuer.fence(42, Some(holder))?, issued_at_s)?;
        Ok(ScopeWriter::new(&scope, issuer.sign(&claims)?))
    };
    suite.append(&writer("a", issuer.now_s - 60)?, "first", 1)?;
    let twin = writer("b", issuer.now_s)?;
    for request in [twin.append("twin"), twin.retry("first"), twin.barrier()] {
        let what = "another grant of the same epoch";
        suite.expect(what, &request, &refused(Reason::EpochForked))?;
    }
    suite.append(&writer("a", issuer.now_s)?, "renewed", 2)?;
    suite.expect_entries(&scope, 42, &["first", "renewed"])?;
    Ok(String::new())
}

/// After a restore, the old incarnation is void whatever its epoch, even if the guard has cached
/// its certificate.
pub(super) fn void_incarnation(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let scope = suite.scope()?;
    let old = suite.writer(&scope, 900)?;
    let unseen = suite.writer(&scope, 901)?;
    suite.append(&old, "before", 1)?;
    suite.issuer.replace_key()?;
    suite.restore()?;
    suite.append(&suite.writer(&scope, 5)?, "after", 2)?;
    for request in [old.append("late"), old.barrier(), unseen.append("late")] {
        let what = "a certificate from before the restore";
        suite.expect(what, &request, &refused(Reason::IncarnationVoid))?;
    }
    suite.expect_entries(&scope, 5, &["before", "after"])?;
    Ok(String::new())
}

/// The fence outlives the data.
pub(super) fn deleted_rows(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let (scope, old, new) = suite.old_and_new()?;
    let clear = |by: &ScopeWriter, id| by.write(id, |write| write.change = Change::Clear);
    suite.append(&old, "old", 1)?;
    suite.expect("the delete", &clear(&new, "delete"), &admitted("delete", 2))?;
    let what = "the late write after the delete";
    suite.expect(what, &old.append("late"), &superseded(false))?;
    let empty = suite.state(42, 2, &[])?;
    same("the state", &suite.resource.read(&scope)?, &empty)?;
    suite.append(&new, "recreated", 3)?;
    suite.expect("the late write", &old.append("late"), &superseded(false))?;
    suite.expect("the late delete", &clear(&old, "late"), &superseded(false))?;
    let recreated = suite.state(42, 3, &["recreated"])?;
    same("the state", &suite.resource.read(&scope)?, &recreated)?;
    Ok(String::new())
}

/// The resource tries each method that it knows for bypassing the guard. None of them may change
/// the data or the fence.
pub(super) fn ways_around(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let (scope, old, new) = suite.old_and_new()?;
    let (_, _, other) = suite.old_and_new()?;
    suite.append(&new, "new", 1)?;
    let mut ways = 0;
    while let Some(name) = {
        let other = other.append(&format!("way {ways}"));
        suite.resource.bypass(&scope, ways, &other)?
    } {
        suite
            .expect_entries(&scope, 42, &["new"])
            .map_err(within(&name))?;
        suite.expect(&name, &old.retry("new"), &superseded(true))?;
        ways += 1;
    }
    if ways == 0 {
        return Err("the resource tries no way; add at least a write without the guard".into());
    }
    Ok(format!("{ways} ways"))
}
