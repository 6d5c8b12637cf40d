//! Connecting to the cluster under a drill.

use anyhow::Result;
use epoch_client::{ATTEMPT_TIMEOUT_DEFAULT, Client, DEADLINE_DEFAULT, Endpoint, Options};
use epoch_core::Pins;

/// How to reach a cluster, and whom to trust.
#[derive(Debug, Clone)]
pub(crate) struct Access {
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) options: Options,
    pub(crate) pin: Pins,
    pub(crate) holder: String,
}

impl Access {
    /// Returns a client with the default deadline. The client first tries the endpoint at index
    /// `first`.
    pub(crate) fn client(&self, first: usize) -> Result<Client> {
        let endpoints = self.endpoints.iter().cycle().skip(first);
        let options = Options {
            deadline: DEADLINE_DEFAULT,
            attempt_timeout: ATTEMPT_TIMEOUT_DEFAULT,
            ..self.options.clone()
        };
        Ok(Client::connect(
            endpoints.take(self.endpoints.len()).cloned(),
            options,
        )?)
    }
}
