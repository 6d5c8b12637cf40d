//! A guarded write to the protected table `note (scope, entry)`, with sqlx.

use epoch_core::{Intent, PayloadDigest, Scope};
use epoch_guard::postgres::{Admitted, BundleCourier, PostgresGuard, Write};

/// Tells the guard of a retired key or a restore. Call it before each write, with one courier for
/// each database. It sends nothing while the guard is up to date.
pub(crate) async fn deliver_bundles(
    client: &epoch_client::Client,
    courier: &BundleCourier,
    db: &mut sqlx::PgConnection,
) {
    let chain = client.trust_chain().await;
    if let Some(error) = courier.deliver(db, &chain.bundles, &chain.statements).await {
        tracing::warn!(%error, "the guard may still trust a retired key");
    }
}

/// Call this right after the acquire. Until then, the previous holder can change what you read.
pub(crate) async fn raise_barrier(
    pool: &sqlx::PgPool,
    notebook: &str,
    certificate: &str,
) -> anyhow::Result<()> {
    let scope = Scope::parse(&format!("notes/{notebook}"))?;
    let mut connection = pool.acquire().await?;
    let guard = PostgresGuard::default();
    guard.advance(&mut *connection, &scope, certificate).await?;
    Ok(())
}

pub(crate) async fn add_note(
    pool: &sqlx::PgPool,
    notebook: &str,
    certificate: &str,
    intent_id: &str,
    text: &str,
) -> anyhow::Result<Admitted> {
    let scope = Scope::parse(&format!("notes/{notebook}"))?;
    let intent = Intent {
        id: intent_id.parse()?,
        payload: PayloadDigest::of(text.as_bytes()),
    };
    let write = Write {
        scope: &scope,
        certificate: Some(certificate),
        intent: Some(&intent),
        expected_revision: None,
    };
    let mut connection = pool.acquire().await?;
    let admitted = PostgresGuard::default()
        .write(&mut *connection, &write, async |transaction| {
            sqlx::query("INSERT INTO note (scope, entry) VALUES ($1, $2)")
                .bind(scope.as_str())
                .bind(text)
                .execute(&mut **transaction)
                .await?;
            Ok::<_, sqlx::Error>(b"added".to_vec()) // what a retry of this intent gets
        })
        .await?;
    Ok(admitted)
}
