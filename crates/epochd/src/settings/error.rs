//! Why settings are refused.

use epoch_proto::duration::ParseError;
use epochd_node::monitoring::traces::CollectorError;

/// A setting is invalid, or conflicts with another. The program then exits with 2.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum SettingsError {
    #[error("no data folder: give --data-dir, EPOCHD_DATA_DIR, or data_dir in the file")]
    NoDataDir,
    #[error("{name} is {address:?}; write host:port, as in 0.0.0.0:7600 or [::]:7600")]
    ListenAddress { name: &'static str, address: String },
    #[error("{other} and {name} would both be {address}: give each its own port")]
    SharedAddress {
        other: &'static str,
        name: &'static str,
        address: String,
    },
    #[error(
        "{0} can be reached from other hosts, and there is no certificate to serve with: give \
         --tls-cert and --tls-key (or [tls] in the settings file, or tls/server.pem and \
         tls/server-key.pem in the data folder), or listen on 127.0.0.1. --allow-plaintext serves \
         without TLS, for networks that are secured otherwise"
    )]
    ExposedPlaintext(String),
    #[error(
        "client_ca is given without cert and key: give all three (--tls-cert, --tls-key, \
         --tls-client-ca, or [tls] in the file)"
    )]
    ClientCaAlone,
    #[error(
        "certificate and key belong together: give both (--tls-cert and --tls-key, or cert \
         and key under [tls] in the file)"
    )]
    CertOrKeyAlone,
    #[error("the ticket is given twice: give either --ticket or --ticket-file")]
    TwoTickets,
    #[error(transparent)]
    Ticket(#[from] epochd_enrolment::TicketError),
    #[error("otlp_endpoint: {0}")]
    Collector(CollectorError),
    #[error("log_segment_bytes is {given}; it must be from {min} to {max}")]
    SegmentBytes { given: u64, min: u64, max: u64 },
    #[error("{0}")]
    Timing(String),
    #[error(
        "backups have no folder: give --backup-dir, EPOCHD_BACKUP_DIR, or dir under \
         [backup] in the file"
    )]
    NoBackupDir,
    #[error("the number of backups to keep is 0; it must be at least 1")]
    NoBackupsKept,
    #[error("the backup interval is {0:?}; {1}")]
    BackupIntervalMalformed(String, ParseError),
    #[error("the backup interval is {0:?}; it must be from 1s to 366d, in whole seconds")]
    BackupIntervalOutOfBounds(String),
    #[error("the task retention is {0:?}; give from 1s to 366d, such as 7d")]
    TaskRetention(String),
    #[error("the history's {name} is {value:?}; give {wanted}")]
    History {
        name: &'static str,
        value: String,
        wanted: &'static str,
    },
}
