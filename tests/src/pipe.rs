//! A pipe that nobody reads.

use std::io::{ErrorKind, PipeReader, PipeWriter, Read as _, Write as _};
use std::process::Stdio;

use anyhow::{Result, ensure};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::ioctl_fionread;

/// The size of a page. A write of up to a page is atomic, and a pipe frees its space by whole
/// pages.
const PAGE: usize = 4096;

/// A pipe that is full from the start. As a command's stdout or stderr, it simulates output that
/// nobody reads.
#[derive(Debug)]
pub struct FullPipe {
    reader: PipeReader,
    writer: PipeWriter,
    capacity: u64,
}

impl FullPipe {
    /// Creates a pipe and fills it.
    pub fn new() -> Result<Self> {
        let (reader, mut writer) = std::io::pipe()?;
        let flags = fcntl_getfl(&writer)?;
        fcntl_setfl(&writer, flags | OFlags::NONBLOCK)?;
        loop {
            match writer.write(&[b'\n'; PAGE]) {
                Ok(_written) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        // The command's writes must block.
        fcntl_setfl(&writer, flags)?;
        Ok(Self {
            capacity: ioctl_fionread(&reader)?,
            reader,
            writer,
        })
    }

    /// The end that a command writes to.
    pub fn end(&self) -> Result<Stdio> {
        Ok(self.writer.try_clone()?.into())
    }

    /// Makes room for a page.
    pub fn take_a_page(&mut self) -> Result<()> {
        Ok(self.reader.read_exact(&mut [0; PAGE])?)
    }

    /// The free space, in bytes.
    pub fn room(&self) -> Result<u64> {
        let held = ioctl_fionread(&self.reader)?;
        ensure!(held <= self.capacity, "it holds {held}");
        Ok(self.capacity - held)
    }
}
