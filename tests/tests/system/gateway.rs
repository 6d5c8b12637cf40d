//! `epoch-gateway` as a process, between real grants and an upstream that records what reaches it.
//!
//! `site`, `process`, `upstream` and `answer` are the harness. `scripts/test-long` runs the ignored tests.

/// Makes two tests of an `async fn(Site)`: one for each kind of ledger. Attributes apply to the
/// one on PostgreSQL, which takes seconds longer.
macro_rules! on_both_ledgers {
    ($(#[$postgres:meta])* $test:ident) => {
        mod $test {
            use crate::gateway::site::Site;

            #[tokio::test]
            async fn on_sqlite() -> anyhow::Result<()> {
                Box::pin(super::$test(Site::sqlite().await?)).await
            }

            #[tokio::test]
            $(#[$postgres])*
            async fn on_postgres() -> anyhow::Result<()> {
                Box::pin(super::$test(Site::postgres().await?)).await
            }
        }
    };
}

mod answer;
mod client;
mod credentials;
mod fencing;
mod framing;
mod ledger;
mod load;
mod mcp;
mod operation;
mod outcomes;
mod process;
mod site;
mod stored;
mod upstream;
