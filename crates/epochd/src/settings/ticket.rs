//! The ticket: given as text, or in a file.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use epochd_enrolment::Ticket;
use epochd_store::{RealFs, read_bounded};

use super::SettingsError;

/// The size limit of a ticket's file. It is far more than a ticket takes, in any encoding.
const FILE_BYTES_MAX: usize = 4 << 10;

/// Where a node's ticket comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TicketSource {
    /// The ticket is given in the settings.
    Given(Ticket),
    /// The settings name a file that holds the ticket.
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

    /// Returns the ticket. Errors in reading its file are not a [`SettingsError`], because the file
    /// may appear late, as a certificate may.
    pub(crate) fn read(&self) -> anyhow::Result<Ticket> {
        match self {
            Self::Given(ticket) => Ok(ticket.clone()),
            Self::File(path) => read_file(path).with_context(|| {
                let name = epoch_core::path_unless_secret(path);
                format!("the ticket file {name} cannot be used")
            }),
        }
    }
}

fn read_file(path: &Path) -> anyhow::Result<Ticket> {
    anyhow::ensure!(
        path.is_file() || !path.exists(),
        "it is no regular file, and a node reads it more than once: give a file, or set EPOCHD_TICKET"
    );
    let bytes = read_bounded(&RealFs, path, FILE_BYTES_MAX)?;
    Ok(epoch_core::decode_text(&bytes)?.parse()?)
}
