//! `object delete`: objects, or whole folders, in one write.

use epoch_guard::object::{Key, ObjectGuard, Unfenced, Write};

use super::{StoreUrl, count_text, request};
use crate::args::Globals;
use crate::exit::CliResult;
use crate::output::{remark, revision_text};
use crate::writer::FencedWriteArgs;

#[derive(Debug, clap::Args)]
pub(crate) struct ObjectDeleteArgs {
    #[command(flatten)]
    store: StoreUrl,
    /// The objects' names. A missing object is no error. With --recursive, a name may also be a folder,
    /// or "" for all objects.
    #[arg(value_name = "KEY", required = true)]
    names: Vec<String>,
    /// Also delete each object KEY/PATH.
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    write: FencedWriteArgs,
}

impl ObjectDeleteArgs {
    pub(super) async fn run(self, cli: &Globals) -> CliResult {
        match self.recursive {
            true => self.delete_folders(cli).await,
            false => self.delete_keys(cli).await,
        }
    }

    async fn delete_keys(&self, cli: &Globals) -> CliResult {
        let keys = self.names.iter().map(|name| name.parse::<Key>());
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let guard = self.store.open()?;
        let writer = self.write.writer.verify(cli).await?;
        let write = request(&self.write, &writer);
        let accepted = guard.delete(&write, &keys).await?;
        self.remark_on_remaining_folders(&guard, &write).await;
        cli.printer.result(&accepted, || {
            revision_text(accepted.revision, accepted.replayed)
        })
    }

    /// Prints a note if a deleted key ends with a slash and objects remain below it. This can happen in
    /// a store written by version 0.1.0: the store may hold an object `site/` beside the folder
    /// `site/`, or the recorded intent of an earlier delete that left the folder in place.
    async fn remark_on_remaining_folders(&self, guard: &ObjectGuard, write: &Write<'_>) {
        let folders: Vec<_> = self
            .names
            .iter()
            .filter(|name| name.ends_with('/'))
            .collect();
        if !folders.is_empty()
            && let Ok(Some(listing)) = guard.list(Unfenced(write.scope)).await
        {
            for folder in folders {
                let mut keys = listing.objects.keys();
                if keys.any(|key| key.as_str().starts_with(folder.as_str())) {
                    remark(format!(
                        "the objects below {folder:?} stay; to delete them, give --recursive"
                    ));
                }
            }
        }
    }

    async fn delete_folders(&self, cli: &Globals) -> CliResult {
        let names: Vec<_> = self.names.iter().map(String::as_str).collect();
        let guard = self.store.open()?;
        let writer = self.write.writer.verify(cli).await?;
        let write = request(&self.write, &writer);
        let deleted = guard.delete_folders(&write, &names).await?;
        cli.printer.result(&deleted, || {
            let revision = revision_text(deleted.revision, deleted.replayed);
            format!("{revision}: deleted {}", count_text(deleted.objects))
        })
    }
}
