//! What a key store remembers of the runs so far. The records hold nothing secret.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::{ClusterId, Incarnation, NodeId};
use epochd_enrolment::HostName;
use epochd_enrolment::messages::{Candidate, Founding, Identity, PublicKeys};
use epochd_enrolment::secrets::hash_of;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::store::KeyStore;

const FORMATION: &str = "formation.json";
const FOUNDING: &str = "formation-bundle.json";

/// Records which cluster a key store has formed, and on which disks. This record is stored before
/// the cluster's keys are made. So keys in a store without the record belong to another cluster,
/// and are never used to start a new log.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Formation {
    pub(crate) cluster_id: ClusterId,
    pub(crate) incarnation: Incarnation,
    pub(crate) nodes: BTreeMap<NodeId, Candidate>,
}

/// Which disk a node id is bound to. No other disk may ever use that id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Binding {
    Disk(PublicKeys),
    /// No disk may use this id, because another command has added a learner with the id, and may
    /// have certified a key for that learner.
    Void,
}

/// An event that the store records. The record's name is derived from this type's JSON, so that
/// JSON must never change.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Fact<'a> {
    /// The disk with this signing key has been enrolled as a member. If such a disk is waiting
    /// again, it was rolled back or copied.
    Enrolled(&'a str),
    /// The node is being replaced. Its signing keys are to be retired once it is removed.
    Replaced(Incarnation, NodeId),
    /// The worker's token was added. If the cluster lacks it, an operator has removed it.
    TokenAdded(&'a str),
    /// The worker's permission on this prefix was added. If the cluster lacks it, an operator has
    /// removed it.
    Permitted(&'a str, &'a str),
    /// The worker's permission on this prefix has changed for the nth time since it was added. An odd
    /// change took the permission back, and an even one added it again.
    PermissionChanged(&'a str, &'a str, u32),
}

impl Fact<'_> {
    fn entry(self) -> Result<String> {
        let hash = hash_of(&serde_json::to_string(&self)?);
        Ok(format!("formation-fact-{hash:.22}.json"))
    }
}

fn binding_entry(id: Identity) -> String {
    format!("formation-node-{}-{}.json", id.incarnation, id.node)
}

/// Each `settle_` method returns the stored value. That is the method's argument, unless another
/// run stored its own value first.
impl KeyStore {
    pub(crate) async fn formation(&self) -> Result<Option<Formation>> {
        self.record(FORMATION).await
    }

    pub(crate) async fn settle_formation(&self, new: Formation) -> Result<Formation> {
        self.settle(FORMATION, new).await
    }

    pub(crate) async fn founding(&self) -> Result<Option<Founding>> {
        self.record(FOUNDING).await
    }

    pub(crate) async fn settle_founding(&self, new: Founding) -> Result<Founding> {
        self.settle(FOUNDING, new).await
    }

    pub(crate) async fn binding(&self, id: Identity) -> Result<Option<Binding>> {
        self.record(&binding_entry(id)).await
    }

    pub(crate) async fn settle_binding(&self, id: Identity, new: Binding) -> Result<Binding> {
        self.settle(&binding_entry(id), new).await
    }

    /// Stores further host names that all server certificates must have. Returns them together with
    /// the names stored earlier. Each addition is a numbered entry, because a store cannot list its
    /// entries.
    pub(crate) async fn add_server_names(&self, new: &[HostName]) -> Result<BTreeSet<HostName>> {
        let mut names = BTreeSet::new();
        for number in 1_u32.. {
            let entry = format!("formation-names-{number}.json");
            let missing = new.iter().filter(|name| !names.contains(*name));
            let missing: Vec<_> = missing.map(HostName::to_string).collect();
            let stored = match missing.is_empty() {
                true => self.record(&entry).await?,
                false => Some(self.settle(&entry, missing).await?),
            };
            let Some(stored) = stored else { break };
            for name in stored {
                names.insert(name.parse().map_err(|why| self.damaged(&entry, why))?);
            }
        }
        Ok(names)
    }

    pub(crate) async fn knows(&self, fact: Fact<'_>) -> Result<bool> {
        Ok(self.has(&fact.entry()?).await?)
    }

    pub(crate) async fn remember(&self, fact: Fact<'_>) -> Result {
        self.create(&fact.entry()?, &serde_json::to_string(&fact)?)
            .await?;
        Ok(())
    }

    async fn record<T: DeserializeOwned>(&self, entry: &str) -> Result<Option<T>> {
        let text = self.read(entry).await?;
        let parsed = text.as_deref().map(serde_json::from_str).transpose();
        parsed.map_err(|why| self.damaged(entry, why))
    }

    async fn settle<T: Serialize + DeserializeOwned>(&self, entry: &str, new: T) -> Result<T> {
        let text = self
            .create(entry, &serde_json::to_string_pretty(&new)?)
            .await?;
        serde_json::from_str(&text).map_err(|why| self.damaged(entry, why))
    }
}
