//! The root key as an argument, for the commands that sign with it.

use epoch_core::{ROOT_KEY_BYTES_MAX, RootKey};

use crate::exit::{CliError, CliResult};
use crate::files;

#[derive(Debug, clap::Args)]
pub(crate) struct RootKeyArg {
    /// The root key's file. Keep it off the nodes.
    #[arg(long, value_name = "FILE")]
    pub(crate) root: String,
}

/// Reads the root key from `file`. Errors never quote the file's contents.
pub(crate) fn read_root_key(file: &str) -> CliResult<RootKey> {
    let content = files::read_named(file, "root key", ROOT_KEY_BYTES_MAX)?;
    RootKey::from_json(content.as_bytes()).map_err(|error| {
        let next_step = "check --root, or restore it from your copy";
        CliError::usage(format!("{file} is not a root key: {error}"), next_step)
    })
}
