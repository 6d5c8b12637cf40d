//! This file tests the parts of the PostgreSQL guard's Rust interface that the conformance suite
//! does not cover.

use anyhow::{Context as _, Result, bail, ensure};
use epoch_core::{
    BundleKey, ClusterId, Epoch, FirstTerms, Incarnation, Intent, PayloadDigest, Reason, RootKey,
    Scope, SigningKey,
};
use epoch_guard::postgres::{
    Admitted, GuardError, Isolation, PostgresGuard, Schema, SqlRefusal, Transaction as _, Write,
    WriteError, install_sql,
};
use epoch_lab::SampleGrant;
use sqlx::PgConnection;
use tokio_postgres::Client;
use uuid::Uuid;

use super::postgres::{APPEND, Driver};
use super::server::{DatabaseRoute, NotesDatabase, runtime};

/// A server, and the keys that its guard trusts.
pub(super) struct TrustedDatabase {
    pub(super) server: NotesDatabase,
    root: RootKey,
    key: SigningKey,
    now_s: u64,
}

impl TrustedDatabase {
    pub(super) fn start(route: DatabaseRoute) -> Result<Self> {
        let now_s = epoch_tests::clock::unix_ms() / 1_000;
        let (cluster, incarnation) = (ClusterId(Uuid::now_v7()), Incarnation(Uuid::now_v7()));
        let root = RootKey::from_seed(cluster, incarnation, &[1; 32])?;
        let key = SigningKey::from_seed(&[2; 32])?;
        let terms = FirstTerms {
            issued_at_s: now_s,
            lifetime_s: 3_600,
            max_age_s: 600,
        };
        let node = BundleKey {
            node: 1,
            key: key.verifying_key().clone(),
            since_s: 0,
        };
        let server =
            NotesDatabase::start(&root.pin(), &root.sign_first(terms, vec![node])?, route)?;
        Ok(Self {
            server,
            root,
            key,
            now_s,
        })
    }

    /// A scope, and its certificates of the epochs 41 and 42.
    pub(super) fn grants(&self, scope: &str) -> Result<(Scope, String, String)> {
        self.signed_by(&self.key, scope)
    }

    fn signed_by(&self, key: &SigningKey, scope: &str) -> Result<(Scope, String, String)> {
        let scope = Scope::parse(scope)?;
        let sign = |epoch| -> Result<String> {
            let grant = SampleGrant {
                cluster: self.root.pin().cluster,
                incarnation: self.root.incarnation(),
                scope: scope.clone(),
                epoch: Epoch::new(epoch)?,
                holder: format!("worker-{epoch}").parse()?,
                valid_s: self.now_s..self.now_s + 3_600,
            };
            Ok(key.sign(&grant.claims()?)?)
        };
        Ok((scope.clone(), sign(41)?, sign(42)?))
    }
}

pub(super) fn plain<'a>(scope: &'a Scope, certificate: &'a str) -> Write<'a> {
    Write {
        scope,
        certificate: Some(certificate),
        intent: None,
        expected_revision: None,
    }
}

fn intent() -> Result<Intent> {
    Ok(Intent {
        id: "once".parse()?,
        payload: PayloadDigest::of(b"text"),
    })
}

fn guard_error<E: std::error::Error>(
    result: Result<Admitted, WriteError<E>>,
) -> Result<GuardError> {
    match result {
        Err(WriteError::Guard(error)) => Ok(error),
        other => bail!("not the guard's error: {other:?}"),
    }
}

async fn in_the_callers_transaction<D: Driver>(setup: &TrustedDatabase) -> Result<()> {
    let (guard, intent) = (PostgresGuard::default(), intent()?);
    let (scope, old, new) = setup.grants(D::NAME)?;
    let mut connection = D::connect(&setup.server.url()).await?;
    let mut write = plain(&scope, &old);
    write.intent = Some(&intent);
    let mut transaction = connection.begin(Isolation::Serializable).await?;
    ensure!(!guard.admit(&mut transaction, &write).await?.replayed);
    transaction.texts(APPEND, &[Some(D::NAME), None]).await?;
    let finished = guard.finish(&mut transaction, &scope, &intent.id, b"done");
    finished.await?;
    let again = guard.admit(&mut transaction, &write).await?;
    ensure!(again.replayed && again.outcome.as_deref() == Some(b"done"));
    transaction.commit().await?;

    // Take this transaction's snapshot first. The new holder then sends a write that is refused but
    // still raises the fence, which the snapshot does not show.
    let mut other = D::connect(&setup.server.url()).await?;
    let mut late = other.begin(Isolation::RepeatableRead).await?;
    late.texts("SELECT entry FROM note WHERE false", &[])
        .await?;

    let mut stale = plain(&scope, &new);
    stale.expected_revision = Some(0);
    let mut transaction = connection.begin(Isolation::ReadCommitted).await?;
    let error = guard.admit(&mut transaction, &stale).await.err();
    let refusal = error.as_ref().and_then(GuardError::refusal);
    let refusal = refusal.context("not refused")?;
    transaction.rollback().await?;
    assert_eq!(refusal.reason, Reason::RevisionMismatch);
    assert_eq!(
        (refusal.expected_revision, refusal.revision),
        (Some(0), Some(1))
    );
    ensure!(refusal.raises_fence && refusal.holder.as_deref() == Some("worker-42"));
    let recorded = guard.record_refusal(&mut connection, refusal, Some(&new));
    recorded.await?;
    let fence = guard.fence(&mut connection, &scope).await?;
    assert_eq!(fence.map(|fence| fence.epoch.get()), Some(42));

    let error = guard.admit(&mut late, &plain(&scope, &old)).await.err();
    ensure!(error.is_some_and(|error| error.retryable()));
    Ok(late.rollback().await?)
}

async fn errors_in_the_business_write<D: Driver>(setup: &TrustedDatabase) -> Result<()> {
    let (guard, intent) = (PostgresGuard::default(), intent()?);
    let (scope, certificate, _) = setup.grants("errors")?;
    let connection = &mut D::connect(&setup.server.url()).await?;
    let mut write = plain(&scope, &certificate);
    for intent in [None, Some(&intent)] {
        write.intent = intent;
        let mut run = async |sql: &str, hides_error: bool| {
            let written = guard.write(connection, &write, async |transaction| {
                match transaction.texts(sql, &[]).await {
                    Err(error) if !hides_error => Err(error),
                    _ => Ok(Vec::new()),
                }
            });
            written.await
        };
        let error = guard_error(run("INSERT INTO note (scope) VALUES ('elsewhere')", false).await)?;
        ensure!(matches!(error, GuardError::Refused { recorded: true, .. }));
        assert_eq!(error.reason(), Reason::PermissionDenied);
        for code in ["serialization_failure", "deadlock_detected"] {
            let sql = format!("DO $$ BEGIN RAISE {code}; END $$");
            ensure!(guard_error(run(&sql, false).await)?.retryable());
        }
        // A missing table of the application must not be reported as a missing guard.
        let missing = run("SELECT FROM missing", false).await;
        ensure!(matches!(&missing, Err(WriteError::Business(e)) if SqlRefusal::find(e).is_none()));
        let error = guard_error(run("SELECT FROM missing", true).await)?;
        ensure!(matches!(error, GuardError::TransactionAborted), "{error}");
        let error = guard_error(run("ROLLBACK", false).await)?;
        ensure!(matches!(error, GuardError::TransactionEnded), "{error}");
    }
    let large = async |_: &mut D::Transaction<'_>| Ok::<_, !>(vec![0; 65_537]);
    let error = guard_error(guard.write(connection, &write, large).await)?;
    assert_eq!(error.reason(), Reason::TooLarge);
    assert_eq!(guard.fence(connection, &scope).await?, None);
    let kept = guard.refusals(connection, None, 1).await?;
    ensure!(matches!(&kept[..], [kept] if kept.scope.as_deref() == Some("elsewhere")));
    Ok(())
}

async fn setups_that_cannot_work<D: Driver>(setup: &TrustedDatabase) -> Result<()> {
    let (scope, certificate, _) = setup.grants("setup")?;
    let connection = &mut D::connect(&setup.server.url()).await?;
    for (schema, words) in [
        (
            "nowhere",
            "no guard in the schema \"nowhere\"; run `epochctl guard install`",
        ),
        ("public", "no guard in the schema \"public\""),
        ("user", "run SELECT \"user\".allow("),
        ("newer", "upgrade the client"),
    ] {
        let guard = PostgresGuard::new(schema.parse()?);
        let error = guard.advance(connection, &scope, &certificate).await.err();
        let error = error.context("no error")?.to_string();
        ensure!(error.contains(words), "{schema}: {error}");
    }
    let (guard, key) = (PostgresGuard::default(), SigningKey::from_seed(&[9; 32])?);
    ensure!(!guard.needs_bundles(connection, &certificate).await?);
    let (_, unknown, _) = setup.signed_by(&key, "setup")?;
    ensure!(guard.needs_bundles(connection, &unknown).await?);
    let error = guard.advance(connection, &scope, &unknown).await.err();
    let refusal = error.as_ref().and_then(GuardError::refusal);
    ensure!(refusal.is_some_and(|refusal| refusal.needs_bundles));
    Ok(())
}

async fn interface<D: Driver>(setup: &TrustedDatabase) -> Result<()> {
    in_the_callers_transaction::<D>(setup)
        .await
        .context(D::NAME)?;
    errors_in_the_business_write::<D>(setup)
        .await
        .context(D::NAME)?;
    setups_that_cannot_work::<D>(setup).await.context(D::NAME)
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn refusals_conflicts_and_mistakes_are_told_apart_with_either_driver() -> Result<()> {
    let setup = TrustedDatabase::start(DatabaseRoute::Direct)?;
    let mut sql = String::new();
    for schema in ["user", "newer"] {
        let schema: Schema = schema.parse()?;
        sql += &install_sql(&schema);
    }
    sql += "SELECT newer.allow('app');
        INSERT INTO newer.migration SELECT max(version) + 1, true FROM newer.migration";
    setup.server.as_superuser(&sql)?;
    runtime()?.block_on(async {
        interface::<Client>(&setup).await?;
        interface::<PgConnection>(&setup).await
    })
}
