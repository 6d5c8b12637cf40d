//! The systems that epochd is compared with.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rival {
    Etcd,
    Postgres,
}

impl Rival {
    pub(crate) const ALL: [Self; 2] = [Self::Etcd, Self::Postgres];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Postgres => "PostgreSQL",
        }
    }
}
