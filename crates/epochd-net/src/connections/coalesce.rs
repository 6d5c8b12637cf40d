//! Sending the replies that are ready at the same time in one write.
//!
//! The HTTP/2 library flushes after each message of 256 bytes or more, and a grant is longer.
//! Without coalescing, the replies of one batch would cost a system call each, here and at the
//! client.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most bytes that wait for a flush.
const BUFFER_BYTES_MAX: usize = 32 << 10;

/// A buffered stream. Before it flushes, it lets the other ready tasks run, for as long as they
/// keep adding to the buffer. It uses no timer, so a lone reply is not held back.
#[derive(Debug)]
pub(crate) struct Coalescing<S> {
    stream: S,
    buffer: BytesMut,
    /// Whether the buffer has grown since a flush last yielded to other tasks.
    has_grown: bool,
}

impl<S: AsyncWrite + Unpin> Coalescing<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
            has_grown: false,
        }
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.buffer.advance(written),
            }
        }
        // An idle connection keeps no buffer.
        self.buffer = BytesMut::new();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.buffer.len() == BUFFER_BYTES_MAX {
            ready!(this.poll_drain(cx))?;
        }
        let before = this.buffer.len();
        for slice in slices {
            let fitting = slice.len().min(BUFFER_BYTES_MAX - this.buffer.len());
            this.buffer.extend_from_slice(&slice[..fitting]);
        }
        this.has_grown = true;
        Poll::Ready(Ok(this.buffer.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if std::mem::take(&mut this.has_grown) {
            // A task that wakes itself goes to the back of the runtime's queue.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(this.poll_drain(cx))?;
        Pin::new(&mut this.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_drain(cx))?;
        Pin::new(&mut this.stream).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(cx, buffer)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_flush_gives_way_until_nothing_more_is_written() {
        let mut stream = Coalescing::new(Vec::new());
        for reply in ["one", "two"] {
            stream.write_all(reply.as_bytes()).await.unwrap();
            assert!(stream.flush().now_or_never().is_none());
        }
        assert_eq!(stream.stream, b"");
        stream.flush().now_or_never().unwrap().unwrap();
        assert_eq!(stream.stream, b"onetwo");
    }

    #[tokio::test]
    async fn a_slow_reader_gets_every_byte_and_holds_the_writer_back() {
        let text: Vec<u8> = (0..200_000_u32).map(|at| (at % 251) as u8).collect();
        let (near, mut far) = tokio::io::duplex(1_000);
        let mut stream = Coalescing::new(near);
        let mut rest = &text[..];
        assert!(stream.write_all_buf(&mut rest).now_or_never().is_none());
        assert!(text.len() - rest.len() <= BUFFER_BYTES_MAX + 1_000);
        let mut read = Vec::new();
        let writing = async {
            stream.write_all(rest).await?;
            stream.shutdown().await
        };
        tokio::try_join!(writing, far.read_to_end(&mut read)).unwrap();
        assert_eq!(read, text);
    }
}
