//! A map that calls a hook before each write, and passes reads through.

use bytes::Bytes;
use map::{MapError, OrderedMap, OrderedMapMut, Visit};

/// Sees the writes of a command before the map does.
pub(crate) trait WriteHook {
    /// `map` still has the old value of `key`. Writes cannot fail, so a hook keeps its first error until the
    /// command has run.
    fn before_write(&self, map: &mut dyn OrderedMapMut, key: &[u8], deletes: bool);
}

/// A map and its hook. The hook's own writes do not call it.
pub(crate) struct Hooked<'a, H> {
    pub(crate) map: &'a mut dyn OrderedMapMut,
    pub(crate) hook: &'a H,
}

impl<H> OrderedMap for Hooked<'_, H> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        self.map.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.map.scan(from, to, visit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.map.scan_back(from, to, visit)
    }

    fn get_under(&self, key: &[u8], guard: &[u8]) -> Result<Option<Bytes>, MapError> {
        self.map.get_under(key, guard)
    }
}

impl<H: WriteHook> OrderedMapMut for Hooked<'_, H> {
    fn put(&mut self, key: &[u8], value: Bytes) {
        self.hook.before_write(self.map, key, false);
        self.map.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.hook.before_write(self.map, key, true);
        self.map.delete(key);
    }
}
