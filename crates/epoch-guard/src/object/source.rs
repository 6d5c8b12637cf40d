//! Where an object's content comes from.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use futures::stream;

use super::content::{CHUNK_BYTES, Content};
use super::error::{ObjectError, ObjectResult};
use super::key::Key;

pub(super) type Sources = BTreeMap<Key, Source>;

#[derive(Debug)]
pub(super) enum Source {
    Bytes(Bytes),
    File(SourceFile),
    /// A stream. It is boxed, because its hash state would enlarge every entry of a batch.
    Stream(Box<Content>),
}

impl Source {
    /// Returns the content's size in bytes. For a stream it is only a hint.
    pub(super) fn size(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File(file) => file.size,
            Self::Stream(content) => content.size_hint,
        }
    }

    pub(super) fn into_content(self) -> Content {
        let size = self.size();
        let content = match self {
            Self::Bytes(bytes) => Content::from_bytes(bytes),
            Self::File(file) => file.into_content(),
            Self::Stream(content) => *content,
        };
        content.with_size_hint(size)
    }
}

/// A regular file, with the size and date that it had when it was found. The file is opened only
/// when its content is needed, and must not have changed by then.
#[derive(Debug)]
pub(super) struct SourceFile {
    path: PathBuf,
    size: u64,
    modified: Option<SystemTime>,
}

impl SourceFile {
    /// Checks that the file can be read. It blocks.
    pub(super) fn find(path: PathBuf) -> ObjectResult<Self> {
        let metadata = fs::metadata(&path).map_err(|error| unreadable(&path, &error))?;
        if !metadata.is_file() {
            return Err(ObjectError::Invalid(format!(
                "{path:?} is no regular file; leave it out"
            )));
        }
        File::open(&path).map_err(|error| unreadable(&path, &error))?;
        Ok(Self {
            path,
            size: metadata.len(),
            modified: metadata.modified().ok(),
        })
    }

    fn into_content(self) -> Content {
        let start = Some((self, None, 0));
        Content::from_stream(stream::try_unfold(start, |state| async move {
            let Some((source, file, offset)) = state else {
                return Ok(None);
            };
            let reading = tokio::task::spawn_blocking(move || {
                let (file, chunk) = source.read_chunk(file, offset).map_err(|error| {
                    io::Error::new(error.kind(), format!("{:?}: {error}", source.path))
                })?;
                let offset = offset + chunk.len() as u64;
                let rest = (offset < source.size).then_some((source, Some(file), offset));
                Ok(Some((Bytes::from(chunk), rest)))
            });
            reading.await.unwrap_or_else(|error| Err(error.into()))
        }))
    }

    fn read_chunk(&self, file: Option<File>, offset: u64) -> io::Result<(File, Vec<u8>)> {
        let file = match file {
            Some(file) => file,
            None => {
                // Check before opening: if a pipe has replaced the file, opening it would block.
                self.check(&fs::metadata(&self.path)?)?;
                File::open(&self.path)?
            }
        };
        let left = usize::try_from(self.size - offset).unwrap_or(usize::MAX);
        let expected = left.min(CHUNK_BYTES);
        // The last read asks for one extra byte, to check that the file ends where expected.
        let asked = expected + usize::from(expected == left);
        let mut chunk = Vec::with_capacity(asked);
        (&file).take(asked as u64).read_to_end(&mut chunk)?;
        self.check(&file.metadata()?)?;
        if chunk.len() != expected {
            return Err(io::Error::other("it does not have the size that it states"));
        }
        Ok((file, chunk))
    }

    fn check(&self, now: &Metadata) -> io::Result<()> {
        match now.is_file() && (now.len(), now.modified().ok()) == (self.size, self.modified) {
            true => Ok(()),
            false => Err(io::Error::other("it has changed since the write began")),
        }
    }
}

pub(super) fn unreadable(path: &Path, error: &io::Error) -> ObjectError {
    ObjectError::Invalid(format!(
        "cannot read {path:?}: {error}; check its name and permissions"
    ))
}
