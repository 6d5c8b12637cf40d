//! This file tests that bad input gets the right reason, changes nothing, and crashes no node.
//!
//! JSON and gRPC requests share one parser. So the module `json` tests the bad values, and `grpc`
//! tests only what its own encoding adds.

mod grpc;
mod json;

use anyhow::Result;
use epoch_tests::cluster::number;
use epoch_tests::json_client::JsonClient;
use epoch_tests::shell::Shell;

/// A well-formed session id that was never opened.
const UNKNOWN_SESSION: &str = "2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a11.1.0";

/// A node on which one session holds the scope `held`.
struct HeldScope {
    shell: Shell,
    client: JsonClient,
    session: String,
    epoch: u64,
}

impl HeldScope {
    async fn start() -> Result<Self> {
        let shell = Shell::with_nodes(1).await?;
        let client = shell.http()?;
        let session = client.open("tester", "1h").await?;
        let epoch = number(&client.acquire("held", &session, 1).await?.ok()?, "epoch")?;
        Ok(Self {
            shell,
            client,
            session,
            epoch,
        })
    }

    /// Checks that the grant is unchanged, and that the node still grants.
    async fn finish(mut self) -> Result<()> {
        assert_eq!(self.client.scope("held").await?["epoch"], self.epoch);
        self.client
            .acquire("after", &self.session, 99)
            .await?
            .ok()?;
        self.shell.cluster.unharmed()
    }
}
