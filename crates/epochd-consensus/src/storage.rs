//! The data folder: the log, snapshots, and the small files beside them.

pub(crate) mod background;
pub(crate) mod backup;
pub(crate) mod folder_owner;
pub(crate) mod idle_probe;
pub(crate) mod json_file;
pub(crate) mod log;
pub(crate) mod log_status;
pub(crate) mod peers_file;
pub(crate) mod replay;
pub(crate) mod restored_folder;
pub(crate) mod retention;
pub(crate) mod snapshots;
pub(crate) mod stored_snapshot;
