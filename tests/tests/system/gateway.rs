//! These tests run `epoch-gateway` as a process, with real grants and an upstream that records the
//! requests that reach it.
//!
//! `site`, `process`, `upstream` and `answer` are the harness.

/// Makes two tests of an `async fn(Site)`: one for each kind of ledger. A test in a tier other than
/// `system` passes its own `#[ignore]`.
macro_rules! on_both_ledgers {
    ($test:ident) => {
        on_both_ledgers!(
            #[ignore = "needs tools (postgres): run scripts/test all"]
            $test
        );
    };
    (#[$ignore:meta] $test:ident) => {
        mod $test {
            use crate::gateway::site::Site;

            #[tokio::test]
            #[$ignore]
            async fn on_sqlite() -> anyhow::Result<()> {
                Box::pin(super::$test(Site::sqlite().await?)).await
            }

            #[tokio::test]
            #[$ignore]
            async fn on_postgres() -> anyhow::Result<()> {
                Box::pin(super::$test(Site::postgres().await?)).await
            }
        }
    };
}

mod access;
mod answer;
mod bundles;
mod checks;
mod client;
mod creation;
mod credentials;
mod dump;
mod failures;
mod fencing;
mod framing;
mod keys;
mod ledger;
mod listener;
mod load;
mod mcp;
mod mcp_conformance;
mod monitoring;
mod naming;
mod operation;
mod outcomes;
mod process;
mod reads;
mod remedies;
mod repair;
mod replays;
mod resend;
mod retention;
mod site;
mod stored;
mod stripe;
mod upstream;
mod wrapper;
