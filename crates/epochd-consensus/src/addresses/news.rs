//! Defines the news about addresses that each ping and its answer carry.
//!
//! A node that was down during a change cannot get the log before it listens at its new address. So
//! it learns that address from the answer to its own ping.

use epoch_core::NodeId;
use epoch_proto::raft::{AddressNews, AddressRecord, NodeAddresses};

use super::book::Record;
use crate::Addresses;

/// The parsed form of [`AddressNews`], with the same fields.
#[derive(Debug)]
pub(super) struct News {
    pub(super) in_use: Option<Addresses>,
    pub(super) moved_after: Option<u64>,
    pub(super) reached_you_at: Option<String>,
    pub(super) records: Vec<(NodeId, Record)>,
}

impl News {
    pub(super) fn of(message: &AddressNews) -> Self {
        let read = |sent: &Option<NodeAddresses>| {
            sent.clone().map(|sent| Addresses {
                client: sent.client,
                peer: sent.peer,
                admin: sent.admin,
            })
        };
        let records = message.records.iter().filter_map(|record| {
            let addresses = read(&record.addresses)?;
            let since = record.since;
            Some((record.node, Record { addresses, since }))
        });
        Self {
            in_use: read(&message.in_use),
            moved_after: message.moved_after,
            reached_you_at: message.reached_you_at.clone(),
            records: records.collect(),
        }
    }

    pub(super) fn into_message(self) -> AddressNews {
        let write = |addresses: Addresses| NodeAddresses {
            client: addresses.client,
            peer: addresses.peer,
            admin: addresses.admin,
        };
        let record = |(node, record): (NodeId, Record)| AddressRecord {
            node,
            addresses: Some(write(record.addresses)),
            since: record.since,
        };
        AddressNews {
            in_use: self.in_use.map(write),
            moved_after: self.moved_after,
            reached_you_at: self.reached_you_at,
            records: self.records.into_iter().map(record).collect(),
        }
    }
}
