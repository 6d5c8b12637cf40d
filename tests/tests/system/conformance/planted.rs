//! Plants six bugs, one at a time, in the real PostgreSQL guard. Each bug must fail a case of the
//! conformance suite.

use anyhow::{Result, ensure};
use epoch_guard::conformance::{self, Answer, Failure, Suite};
use epoch_guard::postgres::{Connection, Isolation, PostgresGuard, Transaction as _, Write};
use tokio_postgres::Client;

use super::any;
use super::postgres::{PostgresNotes, admitted, business, refused};
use super::server::{DatabaseRoute, NotesDatabase};

/// A bug in how the guard's functions are called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GuardBug {
    /// Commits the admission, and writes in the next transaction.
    CompareOutside,
    /// Keeps its own table of intents, and fills it after the commit.
    IntentAfterCommit,
    /// Records a refusal before the rollback.
    RefusalRolledBack,
}

impl GuardBug {
    pub(super) async fn write(
        self,
        guard: &PostgresGuard,
        connection: &mut impl Connection,
        write: &Write<'_>,
        change: &conformance::Write,
    ) -> Result<Answer, Failure> {
        let mut write = *write;
        let key = [Some(write.scope.as_str()), change.intent_id.as_deref()];
        let mut transaction = connection.begin(Isolation::ReadCommitted).await?;
        if self == Self::IntentAfterCommit {
            let sql = "SELECT revision FROM late_intent WHERE (scope, intent) = ($1, $2)";
            if let Some(revision) = transaction.texts(sql, &key).await?.pop() {
                transaction.rollback().await?;
                return Ok(Answer::Admitted {
                    revision: revision.parse()?,
                    outcome: change.outcome.clone(),
                    replayed: true,
                });
            }
            write.intent = None;
        }
        transaction.texts("SAVEPOINT before", &[]).await?;
        let mut done = match guard.admit(&mut transaction, &write).await {
            Ok(done) => done,
            Err(error) => {
                if let (Self::RefusalRolledBack, Some(refusal)) = (self, error.refusal()) {
                    transaction.texts("ROLLBACK TO before", &[]).await?;
                    let sql = "SELECT epoch_guard.record_refusal($1::jsonb)::text";
                    transaction.texts(sql, &[Some(&refusal.detail)]).await?;
                }
                transaction.rollback().await?;
                return refused(error);
            }
        };
        if done.replayed {
            transaction.commit().await?;
            return admitted(done);
        }
        if let Some(intent) = write.intent {
            guard
                .finish(&mut transaction, write.scope, &intent.id, &change.outcome)
                .await?;
        }
        if self == Self::CompareOutside {
            transaction.commit().await?;
            transaction = connection.begin(Isolation::ReadCommitted).await?;
        }
        done.outcome = Some(business(&mut transaction, write.scope, change).await?);
        transaction.commit().await?;
        if self == Self::IntentAfterCommit {
            let mut transaction = connection.begin(Isolation::ReadCommitted).await?;
            let revision = done.revision.to_string();
            let sql = "INSERT INTO late_intent VALUES ($1, $2, $3)";
            let row = [key[0], key[1], Some(&revision)];
            transaction.texts(sql, &row).await?;
            transaction.commit().await?;
        }
        admitted(done)
    }
}

/// SQL that replaces text in the installed `pass_fence`. The SQL fails unless the text occurs
/// exactly once.
fn replaced(old: &str, new: &str) -> String {
    format!(
        "DO $plant$ DECLARE source text := pg_get_functiondef(
            'epoch_guard.pass_fence'::regproc);
        BEGIN
            IF cardinality(string_to_array(source, $old${old}$old$)) <> 2 THEN
                RAISE 'the text to replace is not in pass_fence exactly once';
            END IF;
            EXECUTE replace(source, $old${old}$old$, $new${new}$new$);
        END $plant$;"
    )
}

/// Runs these cases after `sql`. Each case must fail, with a message that contains all of `words`.
fn fails(cases: &[&str], sql: &str, bug: Option<GuardBug>, words: &[&str]) -> Result<()> {
    let suite = Suite::new().map_err(any)?.only(cases);
    let server = NotesDatabase::start(&suite.pin(), suite.bundle(), DatabaseRoute::Direct)?;
    server.as_superuser(sql)?;
    let mut notes = PostgresNotes::<Client>::new(&server, Isolation::ReadCommitted);
    notes.bug = bug;
    let report = suite.run(&notes);
    let failures = report.failures();
    let caught = failures.filter(|(_, why)| words.iter().all(|word| why.contains(word)));
    ensure!(
        caught.map(|(name, _)| name).eq(cases.iter().copied()),
        "{report}"
    );
    ensure!(!report.passed());
    Ok(())
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn a_compare_outside_the_transaction_fails_the_races() -> Result<()> {
    // The table's triggers would stop this bug by themselves.
    let sql = "SELECT epoch_guard.unprotect('note')";
    let bug = Some(GuardBug::CompareOutside);
    let cases = [
        "takeover at every step",
        "race on the first write",
        "interleavings",
    ];
    fails(&cases, sql, bug, &["a late write changed"])
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn a_strict_comparison_of_epochs_fails_both_arrival_orders() -> Result<()> {
    // The correct guard admits a write if fence <= epoch. This bug demands fence < epoch, so it
    // refuses a holder's second write.
    let sql = replaced(
        "(claims.incarnation, claims.epoch) < (fence.incarnation, fence.epoch)",
        "NOT raised AND NOT (fence.incarnation, fence.epoch) < (claims.incarnation, claims.epoch)",
    );
    let words = ["renewed", "found Refused { reason: EpochSuperseded"];
    fails(&["both arrival orders"], &sql, None, &words)
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn an_intent_recorded_after_the_commit_fails_crash_at_every_step() -> Result<()> {
    let sql = "CREATE TABLE late_intent (scope text, intent text, revision text);
        GRANT ALL ON late_intent TO app";
    let words = ["the retry", "found Admitted { revision: 2"];
    let bug = Some(GuardBug::IntentAfterCommit);
    fails(&["crash at every step"], sql, bug, &words)
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn a_scope_taken_from_the_certificate_fails_another_scope() -> Result<()> {
    let sql = replaced(
        "IF (claims.scope = scope",
        "scope := claims.scope; IF (claims.scope = scope",
    );
    // The table's triggers would stop this bug by themselves.
    let sql = format!("{sql} SELECT epoch_guard.unprotect('note')");
    let words = ["a certificate for", "found Admitted"];
    fails(&["another scope"], &sql, None, &words)
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn a_fence_deleted_with_the_data_fails_deleted_and_recreated_rows() -> Result<()> {
    let sql = "CREATE FUNCTION tidy() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
        BEGIN
            DELETE FROM epoch_guard.fence WHERE scope = OLD.scope;
            DELETE FROM epoch_guard.intent WHERE scope = OLD.scope;
            RETURN NULL;
        END $$;
        CREATE CONSTRAINT TRIGGER tidy AFTER DELETE ON note INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION tidy()";
    let words = ["the late write after the delete", "found Admitted"];
    fails(&["deleted and recreated rows"], sql, None, &words)
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn a_refusal_recorded_before_the_rollback_fails_refusal_kept() -> Result<()> {
    let words = ["the refusals kept", "found []"];
    fails(
        &["refusal kept"],
        "",
        Some(GuardBug::RefusalRolledBack),
        &words,
    )
}
