//! The ticket: given as text, or in a file.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use epochd_enrolment::Ticket;
use epochd_store::{RealFs, read_bounded};

use super::SettingsError;

/// Far more than a ticket takes, in any encoding.
const FILE_BYTES_MAX: usize = 4 << 10;

/// Where a node's ticket comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TicketSource {
    /// The settings have it.
    Given(Ticket),
    /// The settings name its file.
    File(PathBuf),
}

impl TicketSource {
    pub(super) fn of(
        text: Option<String>,
        file: Option<PathBuf>,
    ) -> Result<Option<Self>, SettingsError> {
        match (text, file) {
            (Some(_), Some(_)) => Err(SettingsError::TwoTickets),
            (Some(text), None) => Ok(Some(Self::Given(text.parse()?))),
            (None, file) => Ok(file.map(Self::File)),
        }
    }

    /// A file may appear late, as a certificate's may. So its errors are no [`SettingsError`].
    pub(crate) fn read(&self) -> anyhow::Result<Ticket> {
        match self {
            Self::Given(ticket) => Ok(ticket.clone()),
            Self::File(path) => read_file(path)
                .with_context(|| format!("the ticket file {} cannot be used", path.display())),
        }
    }
}

fn read_file(path: &Path) -> anyhow::Result<Ticket> {
    anyhow::ensure!(
        path.is_file() || !path.exists(),
        "it is no regular file, and a node reads it more than once: give a file, or set EPOCHD_TICKET"
    );
    let bytes = read_bounded(&RealFs, path, FILE_BYTES_MAX)?;
    Ok(String::from_utf8_lossy(&epoch_core::to_utf8(&bytes)?).parse()?)
}
