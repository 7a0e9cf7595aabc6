//! Write delegation for stream wrappers that intercept only reads.

/// Implements `AsyncWrite`, including vectored writes, through the wrapper's field `stream`.
#[macro_export]
macro_rules! delegate_writes {
    ($wrapper:ty) => {
        const _: () = {
            use std::io;
            use std::pin::Pin;
            use std::task::{Context, Poll};

            impl tokio::io::AsyncWrite for $wrapper {
                #[inline]
                fn poll_write(
                    mut self: Pin<&mut Self>,
                    cx: &mut Context<'_>,
                    buf: &[u8],
                ) -> Poll<io::Result<usize>> {
                    Pin::new(&mut self.stream).poll_write(cx, buf)
                }

                #[inline]
                fn poll_flush(
                    mut self: Pin<&mut Self>,
                    cx: &mut Context<'_>,
                ) -> Poll<io::Result<()>> {
                    Pin::new(&mut self.stream).poll_flush(cx)
                }

                fn poll_shutdown(
                    mut self: Pin<&mut Self>,
                    cx: &mut Context<'_>,
                ) -> Poll<io::Result<()>> {
                    Pin::new(&mut self.stream).poll_shutdown(cx)
                }

                #[inline]
                fn poll_write_vectored(
                    mut self: Pin<&mut Self>,
                    cx: &mut Context<'_>,
                    bufs: &[io::IoSlice<'_>],
                ) -> Poll<io::Result<usize>> {
                    Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
                }

                fn is_write_vectored(&self) -> bool {
                    self.stream.is_write_vectored()
                }
            }
        };
    };
}
