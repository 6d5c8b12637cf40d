//! The systems that epochd is compared with.

use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Rival {
    Etcd,
    /// A lease table with a synchronous standby.
    Postgres,
    /// A lease table without a standby.
    PostgresAlone,
}

impl Rival {
    pub(crate) const ALL: [Self; 3] = [Self::Etcd, Self::Postgres, Self::PostgresAlone];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Postgres => "PostgreSQL",
            Self::PostgresAlone => "PostgreSQL alone",
        }
    }
}
