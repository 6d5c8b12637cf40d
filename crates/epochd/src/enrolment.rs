//! The code for a node that was started with a ticket. If the node's folder is empty, the node
//! waits to be enrolled in a cluster. It answers `epochctl cluster form` both while it waits and
//! afterwards.
//!
//! Architecture invariant: only a folder that has never been a member's may wait, and it accepts
//! only a delivery that was made for its own keys. So no node comes back empty under a used id.
//!
//! | File | Holds |
//! | --- | --- |
//! | `enrolment/desk.rs` | The route of the command's requests. |
//! | `enrolment/folder.rs` | A waiting node's keys, and how a delivery turns its folder into a member's. |
//! | `enrolment/waiting.rs` | What a waiting node serves. |

mod desk;
mod folder;
mod waiting;

use std::path::Path;

use epochd_enrolment::git_ignore;
use epochd_net::tls;
use epochd_net::tls::own_keys::ServerFiles;
use epochd_node::bootstrap::{BootstrapFile, WAITING};
use epochd_store::{FolderLock, RealFs};

pub(crate) use self::desk::Desk;
use self::folder::WaitingFolder;
use crate::listeners::Interfaces;
use crate::settings::Settings;

/// Returns once the folder is ready for the node's start. Without a ticket, does nothing.
///
/// # Errors
/// Fails if the ticket cannot be read, if the folder is in use or cannot be written, or if an
/// address cannot be listened on.
pub async fn wait_if_empty(settings: &Settings) -> anyhow::Result<()> {
    let Some(ticket) = &settings.ticket else {
        return Ok(());
    };
    let ticket = ticket.read()?;
    let data_dir = &settings.data_dir;
    let _lock = FolderLock::acquire(&RealFs, data_dir)?;

    let changing = folder::lock_for_change(data_dir).await?;
    tls::finish_renewals(data_dir)?;
    if folder::may_wait(data_dir) {
        let folder = WaitingFolder::open(data_dir)?;
        provide_certificate(settings)?;
        // Put no file into the data folder itself: the `epochd-seed` of 0.2.0 would call it not empty.
        for keys in [WAITING, tls::FOLDER] {
            keep_out_of_git(&data_dir.join(keys));
        }
        waiting::serve(settings, ticket, folder, changing).await?;
    } else {
        drop(changing);
    }

    // If the folder has no bootstrap file, do nothing: the node's start then reports what is wrong
    // with it.
    let _changing = folder::lock_for_change(data_dir).await?;
    if BootstrapFile::exists(data_dir) {
        folder::erase_waiting_keys(data_dir)?;
        provide_certificate(settings)?;
    }
    Ok(())
}

/// Returns which interfaces the node listens on by default. A node with a ticket listens on all
/// interfaces, because all hosts then share one settings file, and that file cannot name each
/// host's interface.
pub(crate) fn interfaces(settings: &Settings) -> Interfaces {
    match settings.ticket {
        Some(_) => Interfaces::All,
        None => Interfaces::OfOwnAddress,
    }
}

/// Makes git ignore `folder`. A failure must not keep a node from serving.
pub(crate) fn keep_out_of_git(folder: &Path) {
    if let Err(error) = git_ignore::whole_folder(folder) {
        tracing::debug!(%error, folder = %folder.display(), "no .gitignore was written");
    }
}

fn provide_certificate(settings: &Settings) -> anyhow::Result<()> {
    if settings.tls.is_some() || settings.allow_plaintext {
        return Ok(());
    }
    ServerFiles::of(&settings.data_dir).provide()
}
