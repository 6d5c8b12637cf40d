//! One transaction over many scopes.

use anyhow::{Result, bail};
use epoch_core::Reason;
use epoch_guard::postgres::{GuardError, PostgresGuard, Transaction as _, WriteError};
use sqlx::PgConnection;
use tokio_postgres::Client;

use super::library::TrustedDatabase;
use super::postgres::{APPEND, Driver};
use super::server::{DatabaseRoute, runtime};

async fn batches<D: Driver>(setup: &TrustedDatabase) -> Result<()> {
    let guard = PostgresGuard::default();
    let connection = &mut D::connect(&setup.server.url()).await?;
    let observer = &mut D::connect(&setup.server.url()).await?;
    let issued = (0..35).map(|n| setup.grants(&format!("{}/'\"\\é{n}", D::NAME)));
    let issued = issued.collect::<Result<Vec<_>>>()?;
    let mut grants: Vec<_> = issued
        .iter()
        .map(|(scope, _, new)| (scope, &**new))
        .collect();
    let mut revisions = async || {
        let mut revisions = Vec::new();
        for (scope, ..) in &issued {
            revisions.push(
                guard
                    .fence(observer, scope)
                    .await?
                    .map(|fence| fence.revision),
            );
        }
        anyhow::Ok(revisions)
    };
    let written = guard.write_many(connection, &grants, async |transaction| {
        for (scope, _) in &grants {
            transaction
                .texts(APPEND, &[Some(scope.as_str()), None])
                .await?;
        }
        Ok::<_, D::Error>(revisions().await)
    });
    assert_eq!(written.await??, [Some(0); 35], "the barriers come first");

    let (scope, old, _) = &issued[9];
    for (certificate, reason) in [
        (old.as_str(), Reason::EpochSuperseded),
        (grants[0].1, Reason::CertificateInvalid),
        ("\0", Reason::CertificateInvalid),
    ] {
        grants[9].1 = certificate;
        let result = guard
            .write_many(connection, &grants, async |_| Ok::<_, D::Error>(()))
            .await;
        let Err(WriteError::Guard(GuardError::Refused { refusal, recorded })) = result else {
            bail!("not refused: {result:?}");
        };
        assert_eq!((refusal.reason, recorded), (reason, true));
        assert_eq!(refusal.scope.as_deref(), Some(scope.as_str()));
    }
    assert_eq!(revisions().await?, [Some(1); 35]);
    Ok(guard
        .write_many(connection, &[], async |_| Ok::<_, D::Error>(()))
        .await?)
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn a_batch_is_verified_ahead_and_admits_all_of_its_scopes_or_none() -> Result<()> {
    let setup = TrustedDatabase::start(DatabaseRoute::PgBouncer)?;
    runtime()?.block_on(async {
        batches::<Client>(&setup).await?;
        batches::<PgConnection>(&setup).await
    })
}
