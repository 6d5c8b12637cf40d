//! Who may send a request that is not fenced.
//!
//! **Invariant:** the gateway's own credential for the upstream goes out only for a caller whose
//! certificate could also write here, unless the setting `without_certificate` allows more.
//! Otherwise anyone who reaches the gateway, or holds any scope of the cluster, could read all that
//! the credential can.

use std::sync::Arc;

use epoch_core::Scope;

use super::route::Route;
use crate::gate::{Credentials, Gate};
use crate::mcp::tools::Tools;
use crate::refusal::{Refusal, Result};
use crate::settings::{Access, Settings};

const UPGRADE_STEP: &str = r#"(upgrade step "Read with a certificate" in the changelog of 0.3.0)"#;

/// Shows that a request has passed [`Policy::admit`]. Sending one without a fence takes this value.
pub(crate) struct Admitted(());

/// The parts of a site that decide who may read.
pub(crate) struct Policy<'a> {
    pub(super) settings: &'a Settings,
    pub(super) routes: &'a [Arc<Route>],
    pub(super) tools: Option<&'a Tools>,
}

impl Policy<'_> {
    /// Decides on a request that is not fenced. A read with a certificate also passes a barrier.
    ///
    /// `credentials` returns the caller's, and `operation` names the request for the operator.
    pub(crate) async fn admit(
        &self,
        gate: &Arc<Gate>,
        access: Access,
        operation: impl FnOnce() -> String,
        credentials: impl FnOnce() -> Result<Credentials>,
    ) -> Result<Admitted> {
        let is_open = self.is_open_to(access);
        if is_open && access == Access::Connect {
            return Ok(Admitted(()));
        }
        let mut credentials = credentials()?;
        if !is_open {
            let operation = operation();
            if credentials.certificate.is_none() {
                let refusal = no_certificate(access);
                gate.report_refusal(&refusal, &operation, None).await;
                return Err(refusal);
            }
            let demands_proof = |scope: &Scope| self.demands_proof(scope);
            credentials =
                Box::pin(gate.verify_reader(credentials, &operation, demands_proof)).await?;
            // By this value, a replaced holder could ask to skip the barrier.
            credentials.expected_revision = None;
        }
        if access == Access::Read && credentials.certificate.is_some() {
            Box::pin(gate.admit_read(credentials, self.settings.rule.wait())).await?;
        }
        Ok(Admitted(()))
    }

    /// Whether a caller needs no certificate for this access.
    fn is_open_to(&self, access: Access) -> bool {
        let settings = self.settings;
        let has_credential = settings.header_file.is_some() || settings.upstream_cert.is_some();
        !has_credential || settings.without_certificate >= Some(access)
    }

    /// Whether every write of this scope needs a proof. `None` if no route or tool takes the scope.
    fn demands_proof(&self, scope: &Scope) -> Option<bool> {
        let of_routes = self.routes.iter().filter_map(|route| route.rule.as_ref());
        let rules = of_routes.chain(self.tools.into_iter().flat_map(Tools::rules));
        let taking = rules.filter(|rule| rule.takes(scope));
        taking.map(|rule| rule.demands_proof()).min()
    }
}

fn no_certificate(access: Access) -> Refusal {
    let value = match access {
        Access::Connect => "connect",
        Access::Read => "read",
    };
    Refusal::uncertified(format!(
        "the gateway adds its own credential for the upstream, so this request needs a certificate \
         too; send one, or have the operator allow this to everyone with --without-certificate \
         {value} {UPGRADE_STEP}"
    ))
}
