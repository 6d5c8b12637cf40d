//! Records: one small value for each scope, which only its current grant can write.

use std::sync::Arc;
use std::time::Duration;

use epoch_core::{Epoch, IntentId, Scope};
use epoch_proto::{duration, v1};

use super::grant::Grant;
use crate::client::Client;
use crate::error::Error;
use crate::session_state::grant::SharedGrant;

/// A scope's record. It outlives the grant that wrote it: the next holder reads it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The value, if there is one.
    pub value: Option<Vec<u8>>,
    /// The revision of the value or of its deletion; 0 if none is known.
    pub revision: u64,
    /// The epoch of the grant that wrote or removed the value.
    pub epoch: Option<Epoch>,
}

impl Client {
    /// Reads a scope's record. This needs no grant, and the scope need not be held.
    pub async fn get_record(&self, scope: &Scope) -> Result<Record, Error> {
        let scope = scope.as_str().to_owned();
        let record = self.record_get(v1::GetRecordRequest { scope }).await?;
        let epoch = record.epoch.map(Epoch::new).transpose();
        Ok(Record {
            value: record.value,
            revision: record.revision,
            epoch: epoch.map_err(|fault| Error::malformed("GetRecord", fault))?,
        })
    }
}

/// The conditions that a write or a deletion must meet, besides holding the grant.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecordOptions {
    /// The revision that the record must be at, 0 for no record. `None` accepts any.
    pub expected_revision: Option<u64>,
    /// Names this action, so that a repeat changes nothing. The cluster remembers the id for 7
    /// days. If this is `None`, the retries of one call still take effect only once.
    pub intent_id: Option<IntentId>,
}

/// The result of writing a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordWritten {
    /// The record's new revision. Revisions rise with every change of the scope's record.
    pub revision: u64,
    /// Whether this intent had already taken effect. If so, `revision` is from that earlier write,
    /// and this call changed nothing.
    pub replayed: bool,
}

/// The result of deleting a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordDeleted {
    /// The revision of the removal.
    pub revision: u64,
    /// Whether there was a value.
    pub deleted: bool,
    /// Whether this intent had already taken effect. If so, `revision` is from that earlier
    /// deletion, and this call changed nothing.
    pub replayed: bool,
}

impl Grant {
    /// Writes the scope's record, at most 4 KiB. The cluster checks the grant and writes in one
    /// step, so a handover blocks the old holder at once. Concurrent writes and deletes of one
    /// grant take turns. A delayed duplicate of a write never undoes a later write.
    ///
    /// # Errors
    /// After `EPOCH_SUPERSEDED` the grant is lost. `REVISION_MISMATCH` if the record is not at the
    /// expected revision.
    pub async fn put_record(
        &self,
        value: impl Into<Vec<u8>>,
        options: RecordOptions,
    ) -> Result<RecordWritten, Error> {
        self.write_record(value.into(), None, options).await
    }

    /// Writes a record that expires after `ttl`, from 1 s to 365 days. If the scope is held at that
    /// time, the record stays until that grant ends. A later write replaces the lifetime too.
    ///
    /// # Errors
    /// The same errors as [`Grant::put_record`].
    pub async fn put_record_with_ttl(
        &self,
        value: impl Into<Vec<u8>>,
        ttl: Duration,
        options: RecordOptions,
    ) -> Result<RecordWritten, Error> {
        self.write_record(value.into(), Some(ttl), options).await
    }

    async fn write_record(
        &self,
        value: Vec<u8>,
        ttl: Option<Duration>,
        options: RecordOptions,
    ) -> Result<RecordWritten, Error> {
        let request = v1::PutRecordRequest {
            scope: self.scope().as_str().to_owned(),
            epoch: 0,
            session_id: self.session().id().to_string(),
            value,
            ttl: ttl.map(|ttl| duration::from_ms(duration::ceil_ms(ttl))),
            expected_revision: options.expected_revision,
            intent_id: options.intent_id.map(|id| id.as_str().to_owned()),
            request_id: None,
        };
        let client = self.session().client();
        let put = |grant: Arc<SharedGrant>| {
            let mut request = request.clone();
            request.epoch = grant.epoch().get();
            async move { client.record_put_in_turn(&grant.write_turn, request).await }
        };
        let answer = self.call(put).await?;
        Ok(RecordWritten {
            revision: answer.revision,
            replayed: answer.replayed,
        })
    }

    /// Removes the scope's record.
    ///
    /// # Errors
    /// The same errors as [`Grant::put_record`].
    pub async fn delete_record(&self, options: RecordOptions) -> Result<RecordDeleted, Error> {
        let request = v1::DeleteRecordRequest {
            scope: self.scope().as_str().to_owned(),
            epoch: 0,
            session_id: self.session().id().to_string(),
            expected_revision: options.expected_revision,
            intent_id: options.intent_id.map(|id| id.as_str().to_owned()),
            request_id: None,
        };
        let client = self.session().client();
        let delete = |grant: Arc<SharedGrant>| {
            let mut request = request.clone();
            request.epoch = grant.epoch().get();
            async move {
                client
                    .record_delete_in_turn(&grant.write_turn, request)
                    .await
            }
        };
        let answer = self.call(delete).await?;
        Ok(RecordDeleted {
            revision: answer.revision,
            deleted: answer.deleted,
            replayed: answer.replayed,
        })
    }
}
