//! The open tables of this process by name, so that a backup reaches all of them without knowing their rows.

use super::Table;
use admin::{ControlError, ErrorKind};
use control::documents::DOCUMENT_BYTES_MAX;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::{Arc, Weak};

static TABLES: Mutex<Vec<(String, Weak<dyn AnyTable>)>> = Mutex::new(Vec::new());

type Replacing = Pin<Box<dyn Future<Output = Result<(), ControlError>> + Send>>;

/// A table as its stored text.
pub trait AnyTable: Send + Sync {
    /// The text that stores the current rows.
    fn text(&self) -> Result<String, ControlError>;
    /// Whether [`AnyTable::replace`] would accept `text`.
    fn check(&self, text: &str) -> Result<(), String>;
    /// Replaces all rows by those of `text`.
    fn replace(self: Arc<Self>, text: String) -> Replacing;
}

pub(super) fn add(name: String, table: Weak<dyn AnyTable>) {
    let mut tables = TABLES.lock();
    tables.retain(|(_, table)| table.strong_count() > 0);
    tables.push((name, table));
}

/// The table of this name that was opened last.
pub fn find(name: &str) -> Option<Arc<dyn AnyTable>> {
    TABLES.lock().iter().rev().filter(|(other, _)| *other == name).find_map(|(_, table)| table.upgrade())
}

impl<R: Clone + PartialEq + Send + 'static> AnyTable for Table<R> {
    fn text(&self) -> Result<String, ControlError> {
        let (_, rows) =
            self.current().map_err(|error| ControlError::new(ErrorKind::Failed, error.to_string()))?;
        (self.format.encode)(self.format.name, &rows)
    }

    fn check(&self, text: &str) -> Result<(), String> {
        if self.is_replicated() && text.len() > DOCUMENT_BYTES_MAX {
            return Err("it is too large for a cluster".to_owned());
        }
        (self.format.decode)(self.format.name, text).map(drop)
    }

    fn replace(self: Arc<Self>, text: String) -> Replacing {
        Box::pin(async move {
            let new = (self.format.decode)(self.format.name, &text);
            let new = new.map_err(|why| ControlError::new(ErrorKind::Invalid, why))?;
            let replace = move |rows: &mut Vec<R>| {
                rows.clone_from(&new);
                Ok(())
            };
            self.update(replace).await
        })
    }
}
