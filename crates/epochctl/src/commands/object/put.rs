//! `object put`: one object, or many in one write.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use epoch_guard::object::{Batch, Content, Key, Symlinks};

use super::{StoreUrl, TRANSFER_TEMPLATE, request, transfer_text};
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::{progress_bar, revision_text};
use crate::writer::FencedWriteArgs;

#[derive(Debug, clap::Args)]
pub(crate) struct ObjectPutArgs {
    #[command(flatten)]
    store: StoreUrl,
    /// The object's name within the scope. If KEY ends with a slash, it names the folder for the files.
    /// With --recursive, it is the keys' prefix, or "" for none.
    #[arg(value_name = "KEY")]
    name: String,
    /// The file with the content, or `-` for stdin. If KEY ends with a slash, give any number of files.
    /// With --recursive, give files or one folder.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Store a folder's files as KEY/PATH, or the given files as KEY/NAME. Either all files are stored,
    /// or none.
    #[arg(short, long)]
    recursive: bool,
    /// Store the targets of symbolic links within the folder. Without this, a link is refused.
    #[arg(long, requires = "recursive")]
    follow_symlinks: bool,
    #[command(flatten)]
    write: FencedWriteArgs,
}

impl ObjectPutArgs {
    pub(super) async fn run(self, cli: &Globals) -> CliResult {
        match self.recursive || self.name.ends_with('/') && self.files.len() > 1 {
            true => self.put_many(cli).await,
            false => self.put_one(cli).await,
        }
    }

    async fn put_one(&self, cli: &Globals) -> CliResult {
        let guard = self.store.open()?;
        let content = Content::from_file(self.source()?);
        let key = match &self.files[..] {
            [path] if self.name.ends_with('/') && !is_stream(path) => {
                Key::below(&self.name, file_name(path)?)?
            }
            _ if self.name.ends_with('/') => {
                let message = format!("{:?} names a folder, and a stream has no name", self.name);
                return Err(CliError::usage(message, "add the object's name"));
            }
            _ => self.name.parse()?,
        };
        let writer = self.write.writer.verify(cli).await?;
        let accepted = guard
            .put(&request(&self.write, &writer), &key, content)
            .await?;
        cli.printer.result(&accepted, || {
            revision_text(accepted.revision, accepted.replayed)
        })
    }

    async fn put_many(&self, cli: &Globals) -> CliResult {
        let guard = self.store.open()?;
        let mut batch = self.batch()?;
        let writer = self.write.writer.verify(cli).await?;
        let bar = progress_bar(TRANSFER_TEMPLATE);
        let shown = bar.clone();
        batch.on_progress(move |bytes| shown.inc(bytes));
        let accepted = guard.put_many(&request(&self.write, &writer), batch).await;
        bar.finish_and_clear();
        let accepted = accepted?;
        cli.printer.result(&accepted, || {
            let revision = revision_text(accepted.revision, accepted.replayed);
            transfer_text(&revision, accepted.objects, accepted.bytes)
        })
    }

    fn source(&self) -> CliResult<File> {
        let [path] = &self.files[..] else {
            return Err(CliError::usage(
                "there are several files for one key",
                "end the key with a slash, or give --recursive, to store each as KEY/NAME",
            ));
        };
        let others = [&self.write.writer.certificate, &self.write.writer.bundle];
        let reads_stdin = |given: &&Option<String>| matches!(given.as_deref(), Some("-" | "@-"));
        let file = if path == "-" && others.iter().any(reads_stdin) {
            return Err(CliError::usage(
                "two arguments read stdin",
                "give a file for one of them",
            ));
        } else if path == "-" {
            io::stdin().as_fd().try_clone_to_owned().map(File::from)
        } else if path.is_dir() {
            return Err(CliError::usage(
                format!("{path:?} is a folder"),
                "give --recursive, to store its files as KEY/PATH",
            ));
        } else {
            File::open(path)
        };
        file.map_err(|error| crate::files::unreadable("object", path.display(), &error))
    }

    fn batch(&self) -> CliResult<Batch> {
        let mut batch = Batch::new();
        let symlinks = match self.follow_symlinks {
            true => Symlinks::Follow,
            false => Symlinks::Refuse,
        };
        match &self.files[..] {
            [folder] if folder.is_dir() => batch.add_folder(&self.name, folder, symlinks),
            files => {
                for path in files {
                    batch.add_file(Key::below(&self.name, file_name(path)?)?, path);
                }
            }
        }
        Ok(batch)
    }
}

/// Whether the path names an open file descriptor, as a shell's `<(…)` does. Such a name says nothing
/// about the content, so it cannot become a key.
fn is_stream(path: &Path) -> bool {
    let mut names = ["-", "/dev/stdin"].into_iter();
    let mut folders = ["/dev/fd", "/proc/self/fd"].into_iter();
    names.any(|name| path == name) || folders.any(|folder| path.starts_with(folder))
}

fn file_name(path: &Path) -> CliResult<&str> {
    if is_stream(path) {
        return Err(CliError::usage(
            format!("{path:?} is stdin or a pipe, and has no name to make a key of"),
            "store it alone under a whole key, without --recursive",
        ));
    }
    // A folder among the files is ambiguous: `cp` would keep the folder's name, and `aws s3 cp` would
    // drop it.
    if path.is_dir() {
        return Err(CliError::usage(
            format!("{path:?} is a folder among other paths"),
            "give one folder, or only files",
        ));
    }
    let name = path.file_name().and_then(|name| name.to_str());
    name.ok_or_else(|| CliError::usage(format!("{path:?} has no name in UTF-8"), "rename it"))
}
