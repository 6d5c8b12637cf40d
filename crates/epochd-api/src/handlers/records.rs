//! Records: one small value for each scope, which only the scope's current grant may write.

use epoch_core::{IntentId, Reason, RequestId, Scope};
use epoch_proto::{CALL_ID_PREFIX, v1};
use epochd_machine::commands::{Sweep, WriteRecord};
use epochd_machine::{IntentDigest, Outcome, ScopeRecord, State, Value};

use crate::auth::access::AccessTarget;
use crate::auth::needs::Rpc;
use crate::context::Api;
use crate::error::{ApiError, Result, unexpected};
use crate::fields::page;
use crate::fields::parse::{self, InField as _};
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

impl Api {
    /// Writes a scope's record, if the caller's grant is current and the expected revision, if
    /// given, matches.
    pub(crate) async fn put_record(
        &self,
        request: v1::PutRecordRequest,
    ) -> Result<v1::PutRecordResponse> {
        let value = Value::new(&request.value).in_field("value")?;
        let ttl = request.ttl.as_ref().map(parse::record_ttl).transpose()?;
        let (id, request_id) = write_ids(request.intent_id.as_deref(), request.request_id)?;
        let write = WriteRecord {
            intent: id.as_ref().map(|id| match ttl {
                Some(_) => IntentDigest::of_expiring(id, &value),
                None => IntentDigest::of(id, Some(&value)),
            }),
            is_call_id: id.as_ref().is_some_and(is_call_id),
            scope: parse::scope(&request.scope)?,
            session: parse::session_id(&request.session_id)?,
            epoch: parse::epoch(request.epoch)?,
            expected_revision: request.expected_revision,
            value: Some(value),
            ttl,
            request_id,
        };
        forward_unless_leader!(self, request);
        let is_named = request.intent_id.is_some();
        match self.write_record(rpcs::PUT_RECORD, write, is_named).await? {
            Outcome::RecordWritten {
                revision, replayed, ..
            } => Ok(v1::PutRecordResponse {
                revision,
                replayed,
                ttl: request.ttl,
                request_id: request_id.map(RequestId::get),
            }),
            other => Err(unexpected(&other)),
        }
    }

    /// Deletes a scope's record, under the same conditions as a put.
    pub(crate) async fn delete_record(
        &self,
        request: v1::DeleteRecordRequest,
    ) -> Result<v1::DeleteRecordResponse> {
        let (id, request_id) = write_ids(request.intent_id.as_deref(), request.request_id)?;
        let write = WriteRecord {
            intent: id.as_ref().map(|id| IntentDigest::of(id, None)),
            is_call_id: id.as_ref().is_some_and(is_call_id),
            scope: parse::scope(&request.scope)?,
            session: parse::session_id(&request.session_id)?,
            epoch: parse::epoch(request.epoch)?,
            expected_revision: request.expected_revision,
            value: None,
            ttl: None,
            request_id,
        };
        forward_unless_leader!(self, request);
        let is_named = request.intent_id.is_some();
        match self
            .write_record(rpcs::DELETE_RECORD, write, is_named)
            .await?
        {
            Outcome::RecordWritten {
                revision,
                had_effect,
                replayed,
            } => Ok(v1::DeleteRecordResponse {
                revision,
                deleted: had_effect,
                replayed,
                request_id: request_id.map(RequestId::get),
            }),
            other => Err(unexpected(&other)),
        }
    }

    /// Admits and proposes a put or a delete. `is_named` says whether the caller chose the intent
    /// id.
    async fn write_record(&self, rpc: Rpc, write: WriteRecord, is_named: bool) -> Result<Outcome> {
        let WriteRecord {
            scope,
            session,
            epoch,
            ..
        } = &write;
        self.admit_in(session, rpc, AccessTarget::Scope(scope))?;
        let current = self.node.state.read().current_grant(scope, session, *epoch);
        if let Ok(grant) = current {
            self.claim(&grant);
        }
        let write = epochd_consensus::plant!(RecordWritesUnordered, write => WriteRecord { request_id: None, ..write });
        match self.propose(write).await {
            Err(error) if error.reason == Reason::IntentReused && !is_named => {
                let why = "the request id was used before, for another write of this grant";
                Err(ApiError::new(Reason::RequestIdReused, why))
            }
            result => result,
        }
    }

    /// Reads a scope's record. The read is linearizable, and never returns an expired record.
    pub(crate) async fn get_record(&self, request: v1::GetRecordRequest) -> Result<v1::Record> {
        let scope = parse::scope(&request.scope)?;
        forward_unless_leader!(self, request);
        let target = AccessTarget::Scope(&scope);
        self.admit(rpcs::GET_RECORD, target)?;
        self.confirm_read(rpcs::GET_RECORD, target).await?;
        let read = |state: &State, check: &mut ExpiryCheck| {
            let record = state.record(&scope).filter(|record| record.value.is_some());
            record
                .inspect(|record| check.add(state, &scope, record))
                .cloned()
        };
        let record = self.read_unexpired(rpcs::GET_RECORD, target, read).await?;
        let record = record.as_ref();
        Ok(v1::Record {
            scope: request.scope,
            value: record.and_then(|record| Some(record.value.as_ref()?.as_bytes().to_vec())),
            revision: record.map_or(0, |record| record.revision.get()),
            epoch: record.map(|record| record.epoch.get()),
            expires_ms: record.and_then(|record| record.expires_ms),
        })
    }

    /// Lists one page of the records under a prefix, without their values.
    pub(crate) async fn list_records(
        &self,
        request: v1::ListRecordsRequest,
    ) -> Result<v1::ListRecordsResponse> {
        let prefix = parse::prefix(&request.prefix)?;
        let limit = parse::rows("limit", request.limit)?;
        let after = page::decode(request.page.as_deref())?;
        self.reserve_large_reply().await?;
        forward_unless_leader!(self, request);
        let target = AccessTarget::Prefix(prefix);
        self.admit(rpcs::LIST_RECORDS, target)?;
        let _turn = self.confirm_scan(rpcs::LIST_RECORDS, target).await?;
        let read = |state: &State, check: &mut ExpiryCheck| {
            let found = state.list_records(prefix, after.as_ref(), limit);
            for (scope, record) in &found.items {
                check.add(state, scope, record);
            }
            v1::ListRecordsResponse {
                records: found.items.into_iter().map(record_info).collect(),
                next_page: found.next.map(page::encode),
            }
        };
        self.read_unexpired(rpcs::LIST_RECORDS, target, read).await
    }

    /// Runs `read` so that it returns no expired record. Replicated time does not advance on an
    /// idle cluster. So if `read` finds a record that has expired in real time, this commits the
    /// current time and reads again. Merely hiding the record would be wrong: a later leader with a
    /// slower clock could show it again.
    async fn read_unexpired<T>(
        &self,
        rpc: Rpc,
        target: AccessTarget<'_>,
        read: impl Fn(&State, &mut ExpiryCheck) -> T,
    ) -> Result<T> {
        let mut check = ExpiryCheck {
            real_ms: self.node.known_ms(),
            may_have_expired: false,
        };
        let found = read(&self.node.state.read(), &mut check);
        if !check.may_have_expired {
            return Ok(found);
        }
        if check.real_ms.is_none() {
            let why =
                "the nodes' clocks do not agree, so it is unknown whether a record has expired";
            return Err(ApiError::new(Reason::ClockUntrusted, why));
        }
        Box::pin(self.propose(Sweep)).await?;
        self.readmit(rpc, target)?;
        Ok(read(&self.node.state.read(), &mut check))
    }
}

/// Tracks whether any record of a read has expired in real time.
struct ExpiryCheck {
    /// The real time, or `None` while the leader does not know it.
    real_ms: Option<u64>,
    may_have_expired: bool,
}

impl ExpiryCheck {
    fn add(&mut self, state: &State, scope: &Scope, record: &ScopeRecord) {
        self.may_have_expired |= state.has_expired(scope, record, self.real_ms.unwrap_or(u64::MAX));
    }
}

/// Returns a write's intent id, and the request id that orders it among the grant's writes. If the
/// caller gives no intent id, one is derived from the request id, so that a retry is recognised as a
/// replay.
fn write_ids(
    intent_id: Option<&str>,
    request_id: Option<u64>,
) -> Result<(Option<IntentId>, Option<RequestId>)> {
    let request_id = request_id.map(parse::request_id).transpose()?;
    let intent_id = match (intent_id, request_id) {
        (Some(text), _) => Some(parse::intent_id(text)?),
        (None, Some(id)) => Some(parse::intent_id(&format!("{CALL_ID_PREFIX}request-{id}"))?),
        (None, None) => None,
    };
    Ok((intent_id, request_id))
}

/// Whether an intent id was generated to identify one call, rather than chosen by the application.
fn is_call_id(id: &IntentId) -> bool {
    id.as_str().starts_with(CALL_ID_PREFIX)
}

fn record_info((scope, record): (&Scope, &ScopeRecord)) -> v1::RecordInfo {
    v1::RecordInfo {
        scope: scope.to_string(),
        revision: record.revision.get(),
        epoch: record.epoch.get(),
        size: record
            .value
            .as_ref()
            .map_or(0, |value| value.as_bytes().len() as u64),
        written_ms: record.written_ms(),
        expires_ms: record.expires_ms,
        principal: record.owner.as_ref().map(ToString::to_string),
    }
}
