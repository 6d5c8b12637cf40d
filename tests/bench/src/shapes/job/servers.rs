//! The servers of one repetition of the job.

use anyhow::Result;

use super::database::Database;
use crate::rival::Rival;
use crate::settings::Settings;
use crate::system::cluster::Cluster;
use crate::system::epochd::Epochd;
use crate::system::etcd::Etcd;

/// The system that grants the scopes.
pub(super) enum Grantor {
    Epochd(Box<Cluster<Epochd>>),
    Etcd(Box<Cluster<Etcd>>),
    /// A lease table in the database that the jobs write to.
    LeaseTable,
}

pub(super) struct Servers {
    pub(super) grantor: Grantor,
    pub(super) database: Database,
}

impl Servers {
    /// Starts the servers of `rival`, or of epochd if `rival` is `None`.
    pub(super) async fn start(rival: Option<Rival>, settings: &Settings) -> Result<Self> {
        let database = Database::start(settings, rival == Some(Rival::Postgres));
        let grantor = async {
            Ok(match rival {
                None => Grantor::Epochd(Box::new(Cluster::start(settings).await?)),
                Some(Rival::Etcd) => Grantor::Etcd(Box::new(Cluster::start(settings).await?)),
                Some(Rival::Postgres | Rival::PostgresAlone) => Grantor::LeaseTable,
            })
        };
        let (mut database, grantor) = tokio::try_join!(Box::pin(database), Box::pin(grantor))?;
        if let Grantor::Epochd(cluster) = &grantor {
            database.protect(cluster, settings).await?;
        }
        Ok(Self { grantor, database })
    }
}
