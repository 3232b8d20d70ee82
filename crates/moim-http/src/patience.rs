//! A connection with a write timeout.
//!
//! Without it, a client that never reads its responses would hold their memory forever.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use moim_runtime::net::SharedStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::memory::STALLED;

/// A stream whose writes fail when nothing could be written for a while.
pub(super) struct Patient<'a> {
    stream: SharedStream,
    patience: Duration,
    /// Returns whether the stalled client must go, because other requests wait for the memory of its response.
    gives_way: &'a dyn Fn() -> bool,
    /// The start of a wait for the client, and the timer of its next check.
    waiting: Option<(Instant, Pin<Box<Sleep>>)>,
    /// Whether the last write went past the runtime, which still considers the socket full.
    writes_directly: bool,
}

impl<'a> Patient<'a> {
    pub(super) fn new(
        stream: SharedStream,
        patience: Duration,
        gives_way: &'a dyn Fn() -> bool,
    ) -> Self {
        Self { stream, patience, gives_way, waiting: None, writes_directly: false }
    }

    /// Passes `progress` on, or fails if it has been pending for too long. `parts` are the bytes that wait.
    fn within(
        &mut self,
        cx: &mut Context<'_>,
        progress: Poll<io::Result<usize>>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if progress.is_ready() {
            (self.waiting, self.writes_directly) = (None, false);
            return progress;
        }
        // A full socket still accepts short writes into its last segment. They must not each start a new wait.
        if self.writes_directly
            && let Some(bytes) = self.write_directly(parts)
        {
            return Poll::Ready(Ok(bytes));
        }
        let interval = self.patience.min(STALLED);
        let (since, mut timer) =
            self.waiting.take().unwrap_or_else(|| (Instant::now(), Box::pin(sleep(interval))));
        while timer.as_mut().poll(cx).is_ready() {
            // A slow reader makes room long before the socket reports it.
            if let Some(bytes) = self.write_directly(parts) {
                return Poll::Ready(Ok(bytes));
            }
            if (self.gives_way)() || since.elapsed() >= self.patience {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            timer.as_mut().reset(Instant::now() + interval / 4);
        }
        self.waiting = Some((since, timer));
        Poll::Pending
    }

    fn write_directly(&mut self, parts: &[io::IoSlice<'_>]) -> Option<usize> {
        let written = self.stream.get().write_directly(parts).ok().filter(|&bytes| bytes > 0);
        self.writes_directly = written.is_some();
        written
    }
}

impl AsyncRead for Patient<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Patient<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let progress = Pin::new(&mut *self.stream.get()).poll_write(cx, bytes);
        self.within(cx, progress, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let progress = Pin::new(&mut *self.stream.get()).poll_write_vectored(cx, slices);
        self.within(cx, progress, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.get().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.get()).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let progress = Pin::new(&mut *self.stream.get()).poll_shutdown(cx);
        self.within(cx, progress.map_ok(|()| 0), &[]).map_ok(drop)
    }
}
