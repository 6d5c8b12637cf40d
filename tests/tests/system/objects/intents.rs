//! This file tests how long a fence document keeps intents. Git's fences use the same document.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use epoch_core::{Certificate, Intent, IntentId, PayloadDigest, Reason};
use epoch_guard::document::{self, Action, Denied, FenceDocument, Retention};
use epoch_guard::object::object_store::memory::InMemory;
use epoch_guard::object::{Content, ObjectGuard, Unfenced, Write};

use super::certificate::certificate;

#[derive(Default)]
struct StoredDocument(Option<FenceDocument>);

impl StoredDocument {
    /// Returns a document after writes with the intents `1` to `count`.
    fn after(count: u64, certificate: &Certificate) -> Result<Self> {
        let mut stored = Self::default();
        for id in 1..=count {
            stored.write(Some(&id.to_string()), certificate)?;
        }
        Ok(stored)
    }

    /// Applies a write to the document. Returns whether the write was a replay.
    fn write(&mut self, id: Option<&str>, certificate: &Certificate) -> Result<bool> {
        let payload = PayloadDigest::of(b"");
        let id = id.map(IntentId::parse).transpose()?;
        let action = Action::Write {
            intent: id.map(|id| Intent { id, payload }),
            expected_revision: None,
        };
        let decided = action.decide(certificate.scope(), self.0.as_ref(), certificate);
        self.0 = decided.next.or(self.0.take());
        Ok(decided.answer?.replayed)
    }

    fn json(&self) -> Result<String> {
        Ok(serde_json::to_string(&self.0)?)
    }
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_job_of_260_intents_runs_again_and_keeps_a_correction() -> Result<()> {
    let guard = ObjectGuard::new(Arc::new(InMemory::new()), "store".into());
    let put = async |certificate: &Certificate, key: &str, intent: &str, text: &'static str| {
        let intent = IntentId::parse(intent)?;
        let write = Write {
            scope: certificate.scope(),
            certificate,
            intent: Some(&intent),
            expected_revision: None,
        };
        anyhow::Ok(
            guard
                .put(&write, &key.parse()?, Content::from_bytes(text))
                .await?,
        )
    };
    // The first certificate was issued a month before the second. Its intents must still count as
    // new, because their age counts from the time of the write.
    let (first, second) = (certificate(1, 0)?, certificate(2, 30)?);
    // The second holder replays ten intents. The fence document stores some of them among its
    // latest intents, and the others in its field `older_intents`.
    for (certificate, count, is_replay) in [(&first, 260, false), (&second, 10, true)] {
        for number in 1..=count {
            // Use few keys, which keeps the pointer small and this test fast.
            let key = format!("page-{}", number.min(10));
            let accepted = put(certificate, &key, &number.to_string(), "draft").await?;
            assert_eq!((accepted.revision, accepted.replayed), (number, is_replay));
        }
        put(&second, "page-1", "correction", "corrected").await?;
    }
    let reused = put(&second, "page-1", "1", "other").await;
    ensure!(reused.is_err(), "an older intent keeps its payload");
    let mut page = guard
        .get(Unfenced(second.scope()), &"page-1".parse()?)
        .await?;
    assert_eq!(page.next().await?.context("empty")?, "corrected");
    Ok(())
}

#[test]
#[ignore = "needs tools (shell): run scripts/test all"]
fn intents_last_seven_days_and_format_4_begins_with_the_257th() -> Result<()> {
    let first = certificate(1, 0)?;
    let mut stored = StoredDocument::after(256, &first)?;
    ensure!(stored.json()?.contains(r#""format":3"#));
    ensure!(!stored.json()?.contains("older_intents"));
    stored.write(Some("257"), &first)?;
    ensure!(stored.json()?.contains(r#""format":4"#));
    for (day, is_kept) in [(7, true), (8, false)] {
        let later = certificate(day, day)?;
        for id in ["1", "257"] {
            assert_eq!(stored.write(Some(id), &later)?, is_kept, "day {day}");
            ensure!(stored.write(Some(id), &later)?);
        }
    }
    ensure!(stored.json()?.contains(r#""format":3"#));
    Ok(())
}

#[test]
#[ignore = "needs tools (shell): run scripts/test all"]
fn a_full_scope_refuses_new_intents_and_forgets_none() -> Result<()> {
    let first = certificate(1, 0)?;
    let filler = format!(r#"["{0:032}","{0:064}",1,1750000000],"#, 0).repeat(99_999 - 257);
    let list = r#""older_intents":["#;
    let json = StoredDocument::after(257, &first)?.json()?;
    let json = json.replace(list, &format!("{list}{filler}"));
    let mut stored = StoredDocument(document::parse(json.as_bytes())?);
    ensure!(!stored.write(Some("the last that fits"), &first)?);

    let second = certificate(2, 7)?;
    let refusal = stored
        .write(Some("new"), &second)
        .err()
        .context("admitted")?;
    assert_eq!(refusal.downcast::<Denied>()?.reason(), Reason::TooLarge);
    let state = stored.0.as_ref().context("no document")?;
    assert_eq!((state.revision, state.is_at(&second)), (258, true));
    ensure!(stored.write(Some("1"), &second)?);
    ensure!(!stored.write(None, &second)?);
    ensure!(!stored.write(Some("new"), &certificate(3, 8)?)?);
    Ok(())
}

#[test]
#[ignore = "needs tools (shell): run scripts/test all"]
fn an_intent_without_a_date_counts_from_the_next_version() -> Result<()> {
    let json = StoredDocument::after(1, &certificate(1, 0)?)?.json()?;
    let mut stored = StoredDocument(document::parse(json.as_bytes())?);
    for (day, is_kept) in [(30, true), (37, true), (38, false)] {
        assert_eq!(
            stored.write(Some("1"), &certificate(day, day)?)?,
            is_kept,
            "day {day}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs tools (shell): run scripts/test all"]
fn a_clock_beyond_the_certificates_validity_ends_no_intent() -> Result<()> {
    let own = certificate(1, 0)?;
    let state = StoredDocument::after(1, &own)?.0.context("no document")?;
    let retry = Action::Write {
        intent: state.latest_intent(),
        expected_revision: None,
    };
    let decided = retry.decide_at(
        own.scope(),
        Some(&state),
        &own,
        &Retention::default(),
        Some(u64::MAX),
    );
    ensure!(decided.answer?.replayed);
    Ok(())
}
