//! The background thread of the blocking client.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::error::ClientError;

/// The Tokio runtime that runs the client's tasks on the background thread.
#[derive(Debug)]
pub(super) struct BackgroundRuntime {
    /// `None` only during `drop`.
    runtime: Option<Runtime>,
}

impl BackgroundRuntime {
    pub(super) fn start() -> Result<Arc<Self>, ClientError> {
        check_outside_runtime()?;
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).thread_name("pyralog-client").enable_io().enable_time();
        let runtime = builder.build().map_err(|source| ClientError::Connect {
            address: "the background thread".to_owned(),
            source: Arc::new(source),
        })?;
        Ok(Arc::new(Self { runtime: Some(runtime) }))
    }

    /// Blocks the calling thread until `work` completes.
    pub(super) fn wait<T>(
        &self,
        work: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let mut result = Err(ClientError::Closed);
        self.block_on(pin!(async { result = work.await }))?;
        result
    }

    /// Runs `work` to completion. It is not generic, so that Tokio's `block_on` is compiled once and not per method.
    fn block_on(&self, work: Pin<&mut dyn Future<Output = ()>>) -> Result<(), ClientError> {
        check_outside_runtime()?;
        self.runtime.as_ref().ok_or(ClientError::Closed)?.block_on(work);
        Ok(())
    }

    /// Blocks the calling thread until `work` completes, for at most `after`.
    pub(super) fn wait_timeout<T>(
        &self,
        operation: &'static str,
        after: Duration,
        work: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        self.wait(async {
            let timeout = ClientError::Timeout { operation, after };
            tokio::time::timeout(after, work).await.map_err(|_elapsed| timeout)?
        })
    }
}

impl Drop for BackgroundRuntime {
    /// Shuts the runtime down without waiting, because the last handle may be dropped on a thread that must not block.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Returns an error if the calling thread belongs to a Tokio runtime and so must not block.
fn check_outside_runtime() -> Result<(), ClientError> {
    if Handle::try_current().is_ok() { Err(ClientError::InsideRuntime) } else { Ok(()) }
}
