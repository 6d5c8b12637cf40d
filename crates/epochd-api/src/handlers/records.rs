//! Records: one small value for each scope, which only the scope's current grant may write.

use epoch_core::{Epoch, Scope, SessionId};
use epoch_machine::commands::WriteRecord;
use epoch_machine::{IntentDigest, Outcome, Value};
use epoch_proto::v1;

use crate::auth::access::AccessTarget;
use crate::auth::needs::Rpc;
use crate::context::Api;
use crate::error::{Result, unexpected};
use crate::fields::parse::{self, InField as _};
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

/// A parsed put or delete.
struct RecordWrite {
    scope: Scope,
    session: SessionId,
    epoch: Epoch,
    /// `None` deletes the record.
    value: Option<Value>,
    expected_revision: Option<u64>,
    intent: Option<IntentDigest>,
}

impl Api {
    pub(crate) async fn put_record(
        &self,
        request: v1::PutRecordRequest,
    ) -> Result<v1::PutRecordResponse> {
        let value = Some(Value::new(&request.value).in_field("value")?);
        let write = RecordWrite {
            intent: intent(request.intent_id.as_deref(), value.as_ref())?,
            scope: parse::scope(&request.scope)?,
            session: parse::session_id(&request.session_id)?,
            epoch: parse::epoch(request.epoch)?,
            expected_revision: request.expected_revision,
            value,
        };
        forward_unless_leader!(self, request);
        match self.write_record(rpcs::PUT_RECORD, write).await? {
            Outcome::RecordWritten {
                revision, replayed, ..
            } => Ok(v1::PutRecordResponse { revision, replayed }),
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) async fn delete_record(
        &self,
        request: v1::DeleteRecordRequest,
    ) -> Result<v1::DeleteRecordResponse> {
        let write = RecordWrite {
            intent: intent(request.intent_id.as_deref(), None)?,
            scope: parse::scope(&request.scope)?,
            session: parse::session_id(&request.session_id)?,
            epoch: parse::epoch(request.epoch)?,
            expected_revision: request.expected_revision,
            value: None,
        };
        forward_unless_leader!(self, request);
        match self.write_record(rpcs::DELETE_RECORD, write).await? {
            Outcome::RecordWritten {
                revision,
                had_effect,
                replayed,
            } => Ok(v1::DeleteRecordResponse {
                revision,
                deleted: had_effect,
                replayed,
            }),
            other => Err(unexpected(&other)),
        }
    }

    async fn write_record(&self, rpc: Rpc, write: RecordWrite) -> Result<Outcome> {
        let scope = write.scope;
        let session = write.session;
        let epoch = write.epoch;
        self.admit_in(&session, rpc, AccessTarget::Scope(&scope))?;
        let current = self
            .node
            .state
            .read()
            .current_grant(&scope, &session, epoch);
        if let Ok(grant) = current {
            self.claim(&grant);
        }
        let command = WriteRecord {
            scope,
            session,
            epoch,
            value: write.value,
            expected_revision: write.expected_revision,
            intent: write.intent,
        };
        self.propose(command).await
    }

    pub(crate) async fn get_record(&self, request: v1::GetRecordRequest) -> Result<v1::Record> {
        let scope = parse::scope(&request.scope)?;
        forward_unless_leader!(self, request);
        self.admit(rpcs::GET_RECORD, AccessTarget::Scope(&scope))?;
        self.confirm_read(rpcs::GET_RECORD, AccessTarget::Scope(&scope))
            .await?;
        let state = self.node.state.read();
        let record = state.record(&scope);
        let found = record.and_then(|record| Some((record, record.value.as_ref()?)));
        Ok(v1::Record {
            scope: request.scope,
            value: found.map(|(_, value)| value.as_bytes().to_vec()),
            revision: found.map_or(0, |(record, _)| record.revision.get()),
            epoch: found.map(|(record, _)| record.epoch.get()),
        })
    }
}

fn intent(id: Option<&str>, value: Option<&Value>) -> Result<Option<IntentDigest>> {
    let id = id.map(parse::intent_id).transpose()?;
    Ok(id.map(|id| IntentDigest::of(&id, value)))
}
