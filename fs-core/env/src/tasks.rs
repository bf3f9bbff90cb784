//! Starts tasks with their futures boxed.
//!
//! Tokio compiles its code for running a task, several kilobytes, once for each type of future and each kind of
//! runtime. Boxed futures with the same output have one type and share that code, for one allocation more per task.

use std::future::Future;
use std::pin::Pin;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Like [`tokio::spawn`].
///
/// # Panics
/// Outside a runtime.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    on_runtime(&Handle::current(), Box::pin(task))
}

/// Starts tasks on a given runtime.
pub trait SpawnOn {
    /// Like [`Handle::spawn`].
    fn spawn_boxed<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static)
    -> JoinHandle<T>;
}

impl SpawnOn for Handle {
    fn spawn_boxed<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        on_runtime(self, Box::pin(task))
    }
}

/// Starts tasks in a set.
pub trait SpawnIn<T> {
    /// Like [`JoinSet::spawn`].
    fn spawn_boxed(&mut self, task: impl Future<Output = T> + Send + 'static) -> AbortHandle;
}

impl<T: Send + 'static> SpawnIn<T> for JoinSet<T> {
    fn spawn_boxed(&mut self, task: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        in_set(self, Box::pin(task))
    }
}

// A crate reuses the instances that its dependencies have of a generic function only if it is never inlined.
#[inline(never)]
fn on_runtime<T: Send + 'static>(runtime: &Handle, task: Boxed<T>) -> JoinHandle<T> {
    runtime.spawn(task)
}

#[inline(never)]
fn in_set<T: Send + 'static>(set: &mut JoinSet<T>, task: Boxed<T>) -> AbortHandle {
    set.spawn(task)
}
