//! The name of a cluster. A node uses it to say which cluster it belongs to, and a client to say
//! which cluster it wants to reach.

use std::fmt;
use std::str::FromStr;

use epoch_core::{ClusterId, IdError, Incarnation};

/// The header that carries a [`ClusterName`]. A node refuses a request that names another cluster.
pub const CLUSTER_HEADER: &str = "epochd-cluster";

/// One incarnation of one cluster, written as `CLUSTER_ID/INCARNATION`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterName {
    /// The cluster's id, which is the same in every incarnation.
    pub cluster: ClusterId,
    /// The cluster's incarnation, which is higher after each restore.
    pub incarnation: Incarnation,
}

impl ClusterName {
    /// Returns whether this name equals `other`, or names the same cluster after a later restore.
    #[must_use]
    pub fn continues(self, other: Self) -> bool {
        self.cluster == other.cluster && self.incarnation >= other.incarnation
    }

    /// Describes how this name differs from the one that a caller `wanted`.
    #[must_use]
    pub fn contrast(self, wanted: Self) -> String {
        let Self {
            cluster,
            incarnation,
        } = self;
        match cluster == wanted.cluster {
            true => format!(
                "incarnation {incarnation} of cluster {cluster}, not {}",
                wanted.incarnation
            ),
            false => format!("cluster {cluster}, not {}", wanted.cluster),
        }
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.cluster, self.incarnation)
    }
}

impl FromStr for ClusterName {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let (cluster, incarnation) = text.split_once('/').unwrap_or((text, ""));
        Ok(Self {
            cluster: cluster.parse()?,
            incarnation: incarnation.parse()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(cluster: u8, incarnation: u8) -> ClusterName {
        let id = |last: u8| format!("018f4d1c-0000-7000-8000-0000000000{last:02x}");
        let text = format!("{}/{}", id(cluster), id(incarnation));
        let name: ClusterName = text.parse().unwrap();
        assert_eq!(name.to_string(), text);
        name
    }

    #[test]
    fn only_the_same_or_a_later_incarnation_continues_a_cluster() {
        let others = [name(1, 5), name(1, 6), name(1, 4), name(2, 6)];
        let continues = others.map(|other| other.continues(name(1, 5)));
        assert_eq!(continues, [true, true, false, false]);
    }
}
