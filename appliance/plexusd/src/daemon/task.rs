//! A task that ends in order when it is asked to.

use env::SpawnOn;
use serve::{Shutdown, Trigger};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::{JoinError, JoinHandle};

/// Dropping it asks the task to end, without waiting.
pub(super) struct Task<T> {
    stop: Trigger,
    /// `None` once the result has been taken.
    running: Mutex<Option<JoinHandle<T>>>,
}

impl<T: Send + 'static> Task<T> {
    pub(super) fn start<F: Future<Output = T> + Send + 'static>(
        runtime: &Handle,
        work: impl FnOnce(Shutdown) -> F,
    ) -> Task<T> {
        let (stop, stopped) = serve::shutdown();
        Task { stop, running: Mutex::new(Some(runtime.spawn_boxed(work(stopped)))) }
    }

    /// Waits for its end. Only the first caller gets the result. Cancel-safe.
    pub(super) async fn ended(&self) -> Result<Option<T>, JoinError> {
        let mut running = self.running.lock().await;
        let Some(task) = running.as_mut() else { return Ok(None) };
        let result = task.await;
        *running = None;
        result.map(Some)
    }

    pub(super) fn ask_to_stop(&self) {
        self.stop.fire();
    }

    /// Asks it to end, and waits for that.
    pub(super) async fn stop(&self) -> Result<Option<T>, JoinError> {
        self.stop.fire();
        self.ended().await
    }
}
