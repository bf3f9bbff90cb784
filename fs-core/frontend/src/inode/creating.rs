//! Tracks opens that create a file. Between the command that creates the entry and the open, other clients
//! can see the name and remove it.
//!
//! So a remove or rename of a name first waits for the opens that may have created the file that it saw. If
//! the file is hard-linked in that window and then loses both names, its creator gets a new orphan in its place.

use parking_lot::Mutex;
use std::collections::HashMap;
use tokio::sync::Notify;
use types::{FileId, Name};

type Place = (FileId, Name);

/// All names that are being created, and by which opens.
#[derive(Default)]
pub(crate) struct PendingCreates {
    table: Mutex<Table>,
    /// Notified when a create ends.
    ended: Notify,
}

#[derive(Default)]
struct Table {
    next: u64,
    places: HashMap<Place, Vec<u64>>,
}

/// An open that may create a file.
pub(crate) struct CreateGuard<'a> {
    making: &'a PendingCreates,
    place: Place,
    number: u64,
}

impl PendingCreates {
    /// Hold the guard from before the create command until the open is registered.
    pub(crate) fn begin(&self, dir: FileId, name: &Name) -> CreateGuard<'_> {
        let place = (dir, name.clone());
        let mut table = self.table.lock();
        let number = table.next;
        table.next += 1;
        table.places.entry(place.clone()).or_default().push(number);
        CreateGuard { making: self, place, number }
    }

    /// Waits for the creates of this name that have begun so far. Later ones cannot have created a file that
    /// the caller has already seen.
    pub(crate) async fn settled(&self, dir: FileId, name: &Name) {
        let place = (dir, name.clone());
        let until = self.table.lock().next;
        loop {
            let ended = self.ended.notified();
            let waits = match self.table.lock().places.get(&place) {
                Some(numbers) => numbers.iter().any(|number| *number < until),
                None => false,
            };
            if !waits {
                return;
            }
            ended.await;
        }
    }
}

impl Drop for CreateGuard<'_> {
    fn drop(&mut self) {
        let mut table = self.making.table.lock();
        if let Some(numbers) = table.places.get_mut(&self.place) {
            numbers.retain(|number| *number != self.number);
            if numbers.is_empty() {
                table.places.remove(&self.place);
            }
        }
        drop(table);
        self.making.ended.notify_waiters();
    }
}
