//! What can be typed after `member`.

use std::str::FromStr;

use clap::Subcommand;
use epoch_core::NodeId;

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List the nodes, with their votes, and how far each has the log.
    List,
    /// Give a new node a number, and print its join token, for `epochd join`. It follows the log, and has
    /// no vote before it is promoted.
    Add {
        /// How the others reach it, each host:port.
        #[arg(value_name = "CLIENT,PEER,ADMIN")]
        addresses: Addresses,
    },
    /// Give a node that has caught up its vote.
    Promote {
        /// Its number.
        node: NodeId,
    },
    /// Take a node out for good. What it has signed stays valid until it expires.
    Remove {
        /// Its number.
        node: NodeId,
    },
    /// Replace a node: add the new one, print its join token, wait until it has caught up, and give it the
    /// old one's vote. If it is interrupted, run it again: it continues.
    Replace {
        /// The number of the one that goes.
        node: NodeId,
        /// How the others reach the new one, each host:port.
        #[arg(value_name = "CLIENT,PEER,ADMIN")]
        addresses: Addresses,
    },
}

/// Of one node.
#[derive(Debug, Clone)]
pub(crate) struct Addresses {
    pub(crate) client: String,
    pub(crate) peer: String,
    pub(crate) admin: String,
}

impl FromStr for Addresses {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts: Vec<_> = text.split(',').map(|part| part.trim().to_owned()).collect();
        match <[String; 3]>::try_from(parts) {
            Ok([client, peer, admin]) => Ok(Self {
                client,
                peer,
                admin,
            }),
            Err(_other_count) => Err(
                "write three addresses with commas between, for clients, nodes and \
                                      metrics: a:7600,a:7610,a:7620"
                    .to_owned(),
            ),
        }
    }
}
