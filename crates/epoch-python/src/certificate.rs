//! The fencing decision, for the guard whose SQL runs in Python, and for users' own resources.

use std::error::Error;
use std::fmt::Display;

use epoch_core::{
    Advance, Epoch, Fence, FenceText, Grant, Intent, IntentRecord, PayloadDigest, Position,
    ProposedWrite, Reason, Refusal, Scope, Verdict, admit, admit_barrier, decide, decide_advance,
};
use pyo3::prelude::*;

use crate::error::ErrorDetail;

/// A fence as its columns: incarnation, epoch, the five parts of its position, holder, grant hash.
#[derive(Debug, FromPyObject, IntoPyObject)]
struct FenceColumns(
    String,
    u64,
    u32,
    u64,
    u64,
    u64,
    u32,
    Option<String>,
    Option<String>,
);

impl FenceColumns {
    fn parse(self) -> Result<Fence, ErrorDetail> {
        let Self(incarnation, epoch, group, term, leader, index, offset, holder, hash) = self;
        let parse = || -> Result<Fence, Box<dyn Error>> {
            let grant = match holder.zip(hash) {
                Some((holder, hash)) => Some(Grant {
                    holder: holder.parse()?,
                    hash: hash.parse()?,
                }),
                None => None,
            };
            Ok(Fence {
                incarnation: incarnation.parse()?,
                epoch: Epoch::new(epoch)?,
                position: Position {
                    group,
                    term,
                    leader,
                    index,
                    offset,
                },
                grant,
            })
        };
        parse().map_err(|error| invalid_row("epoch_fence", error))
    }
}

fn invalid_row(table: &str, error: impl Display) -> ErrorDetail {
    let message = format!("the table {table} holds a row that is not valid ({error})");
    ErrorDetail::refused(Reason::NotReady, message)
        .with("next_step", "restore the database and reseed its fences")
}

/// The decision on a write. Its parts are whether the write is a replay, whether the fence rises,
/// and the refusal as JSON.
type Decided = (bool, bool, Option<String>);

/// A certificate that has been verified.
#[pyclass(frozen, module = "epochd._native", name = "Certificate")]
#[derive(Debug)]
pub(crate) struct NativeCertificate(pub(crate) epoch_core::Certificate);

#[pymethods]
impl NativeCertificate {
    fn scope(&self) -> &str {
        self.0.scope().as_str()
    }

    fn cluster(&self) -> String {
        self.0.claims().cluster().to_string()
    }

    /// Returns, as JSON, the refusal by a SQLite file that names another cluster, or none.
    fn wrong_cluster(&self, named: Option<&str>) -> Result<String, ErrorDetail> {
        let named = named.map(str::parse).transpose();
        let refusal = Refusal::WrongCluster {
            named: named.map_err(|error| invalid_row("epoch_cluster", error))?,
            presented: self.0.claims().cluster(),
        };
        Ok(self.refused(&refusal).of_kind("refused").to_json())
    }

    /// Applies the fencing rule to a stored text, and returns the text to store. Only for a
    /// certificate from `NativeVerifier`, which has compared its scope with the resource's.
    fn admit(&self, stored: Option<&str>, is_barrier: bool) -> Result<String, ErrorDetail> {
        let stored = stored.map(str::parse::<FenceText>).transpose();
        let stored = stored.map_err(ErrorDetail::damaged_fence)?;
        let rule = if is_barrier { admit_barrier } else { admit };
        let fence = rule(self.0.scope(), stored.as_ref(), &self.0);
        Ok(fence.map_err(|refusal| self.refused(&refusal))?.to_string())
    }

    /// Returns the columns that the fence has after this certificate has raised it.
    fn fence(&self) -> FenceColumns {
        let fence = self.0.fence();
        let Position {
            group,
            term,
            leader,
            index,
            offset,
        } = fence.position;
        let grant = fence.grant.as_ref();
        FenceColumns(
            fence.incarnation.to_string(),
            fence.epoch.get(),
            group,
            term,
            leader,
            index,
            offset,
            grant.map(|grant| grant.holder.to_string()),
            grant.map(|grant| grant.hash.to_string()),
        )
    }

    /// Decides a write. `recorded` is the payload digest that is stored under the intent's id.
    fn decide(
        &self,
        scope: &str,
        fence: Option<FenceColumns>,
        intent: Option<(String, [u8; 32])>,
        recorded: Option<[u8; 32]>,
        expected_revision: Option<u64>,
        revision: u64,
    ) -> Result<Decided, ErrorDetail> {
        let intent = match intent {
            Some((id, payload)) => Some(Intent {
                id: id.parse().map_err(ErrorDetail::usage)?,
                payload: PayloadDigest(payload),
            }),
            None => None,
        };
        // The decision looks at the payload only; Python keeps the rest of the record.
        let recorded = recorded.map(|payload| IntentRecord {
            payload: PayloadDigest(payload),
            outcome: Vec::new(),
            revision: 0,
        });
        let scope = Scope::parse(scope).map_err(ErrorDetail::usage)?;
        let fence = fence.map(FenceColumns::parse).transpose()?;
        let decision = decide(&ProposedWrite {
            scope: &scope,
            fence: fence.as_ref(),
            certificate: &self.0,
            intent: intent.as_ref(),
            recorded: recorded.as_ref(),
            expected_revision,
            revision,
        });
        let raises = decision.raise.is_some();
        Ok(match decision.verdict {
            Verdict::Admit => (false, raises, None),
            Verdict::Replay(_) => (true, raises, None),
            Verdict::Refuse(refusal) => (false, raises, Some(self.detail(&refusal, raises))),
        })
    }

    /// Returns, as JSON, the refusal for a certificate that is not above the floor of forgotten
    /// scopes.
    fn forgotten(&self) -> String {
        self.detail(&Refusal::forgotten(self.0.epoch()), false)
    }

    /// Decides on a barrier. Returns whether the fence rises, and the refusal as JSON.
    fn decide_advance(
        &self,
        scope: &str,
        fence: Option<FenceColumns>,
    ) -> Result<(bool, Option<String>), ErrorDetail> {
        let scope = Scope::parse(scope).map_err(ErrorDetail::usage)?;
        let fence = fence.map(FenceColumns::parse).transpose()?;
        Ok(match decide_advance(&scope, fence.as_ref(), &self.0) {
            Advance::Raise(_) => (true, None),
            Advance::Unchanged => (false, None),
            Advance::Refuse(refusal) => (false, Some(self.detail(&refusal, false))),
        })
    }
}

impl NativeCertificate {
    fn detail(&self, refusal: &Refusal, raises_fence: bool) -> String {
        let failure = self.refused(refusal);
        failure.with("raises_fence", raises_fence).to_json()
    }

    /// Builds a refusal with the same fields as a refusal from the PostgreSQL guard.
    pub(crate) fn refused(&self, refusal: &Refusal) -> ErrorDetail {
        let failure = ErrorDetail::from(refusal)
            .with("holder", self.0.grant().map(|grant| grant.holder.as_str()))
            .with("incarnation", self.0.incarnation().to_string())
            .with("epoch", self.0.epoch().get());
        match *refusal {
            Refusal::Superseded {
                fence,
                intent_recorded,
                ..
            } => failure
                .with("fence_epoch", fence.get())
                .with("intent_recorded", intent_recorded),
            Refusal::RevisionDiffers { expected, actual } => failure
                .with("expected_revision", expected)
                .with("revision", actual),
            _ => failure,
        }
    }
}
