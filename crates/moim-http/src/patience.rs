//! A connection with a write timeout.
//!
//! Without it, a client that never reads its responses would hold their memory forever.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use moim_runtime::net::SharedStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::memory::STALLED;

/// A stream whose writes fail when nothing could be written for a while.
pub(super) struct Patient<'a> {
    stream: SharedStream,
    patience: Duration,
    /// Whether other requests wait for the memory of the response.
    is_wanted: &'a dyn Fn() -> bool,
    /// The start of a wait for the client, and the timer of its next check.
    waiting: Option<(Instant, Pin<Box<Sleep>>)>,
}

impl<'a> Patient<'a> {
    pub(super) fn new(
        stream: SharedStream,
        patience: Duration,
        is_wanted: &'a dyn Fn() -> bool,
    ) -> Self {
        Self { stream, patience, is_wanted, waiting: None }
    }

    /// Passes `progress` on, or fails if it has been pending for too long.
    fn within<T>(
        &mut self,
        cx: &mut Context<'_>,
        progress: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if progress.is_ready() {
            self.waiting = None;
            return progress;
        }
        let interval = self.patience.min(STALLED);
        let (since, timer) =
            self.waiting.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(interval))));
        loop {
            ready!(timer.as_mut().poll(cx));
            if (self.is_wanted)() {
                let address = self.stream.get().socket().peer_addr().ok();
                tracing::warn!(
                    ?address,
                    "disconnected an HTTP client that had stopped reading, because other clients need its memory"
                );
                break;
            }
            if since.elapsed() >= self.patience {
                break;
            }
            timer.as_mut().reset(Instant::now() + interval / 4);
        }
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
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
        self.within(cx, progress)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let progress = Pin::new(&mut *self.stream.get()).poll_write_vectored(cx, slices);
        self.within(cx, progress)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.get().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.get()).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let progress = Pin::new(&mut *self.stream.get()).poll_shutdown(cx);
        self.within(cx, progress)
    }
}
