//! A connection that another task can end.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};

use crate::connections::ConnectionGuard;

/// A connection. Once the connection must close, reads return end-of-file, and writes no longer
/// wait.
#[derive(Debug)]
pub struct Closable<S> {
    stream: S,
    closing: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Cancels the token with the connection, which ends the tasks that watch the connection.
    _closed: DropGuard,
    _slot: Option<ConnectionGuard>,
}

impl<S: Unpin> Closable<S> {
    /// Wraps a stream that must end when `closing` is cancelled. An accepted connection keeps its
    /// `slot` in the listener's table.
    pub(super) fn new(
        stream: S,
        closing: CancellationToken,
        slot: Option<ConnectionGuard>,
    ) -> Self {
        Self {
            stream,
            closing: Box::pin(closing.clone().cancelled_owned()),
            _closed: closing.drop_guard(),
            _slot: slot,
        }
    }

    /// Polls a write. A closing connection may still write, but fails instead of waiting: a client
    /// that reads nothing must not keep it open.
    fn write_unless_closing<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let written = write(Pin::new(&mut self.stream), cx);
        if written.is_pending() && self.closing.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        written
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Closable<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let connection = self.get_mut();
        if connection.closing.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut connection.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Closable<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut()
            .write_unless_closing(cx, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().write_unless_closing(cx, S::poll_flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().write_unless_closing(cx, S::poll_shutdown)
    }
}
