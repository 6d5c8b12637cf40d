//! A connection that still reads the upstream's answer after a write has failed.
//!
//! An upstream can refuse a large request without reading it, and close the connection. hyper gives
//! up at the write that then fails, although the answer has arrived (RFC 9112, section 9.5). The
//! call would be in doubt without need. So such a write is reported as successful, and the next
//! read reports either the answer or the end of the connection.

use std::io::{ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

pub(super) struct ReadsOn(pub(super) TcpStream);

/// Reports a write of `bytes` bytes as successful if it failed because the upstream closed the
/// connection.
fn unless_closed(written: Result<usize>, bytes: usize) -> Result<usize> {
    match written.as_ref().map_err(std::io::Error::kind) {
        Err(ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => Ok(bytes),
        _ => written,
    }
}

impl AsyncRead for ReadsOn {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for ReadsOn {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write(context, bytes);
        written.map(|written| unless_closed(written, bytes.len()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write_vectored(context, slices);
        written.map(|written| unless_closed(written, slices.iter().map(|slice| slice.len()).sum()))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
