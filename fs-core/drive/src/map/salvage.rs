//! Copies the readable records of a damaged store into a new one, while the daemon is stopped.
//!
//! Only the data blocks of the tables are needed: each record has its commit number, and the highest one wins. Values
//! are copied as they are stored, so an encrypted store needs no key.

mod blocks;
mod doubt;
#[cfg(test)]
mod tests;

pub use doubt::{DOUBT_KEY, keys_in_doubt};

use super::tables::name_of;
use super::tree::{self, TABLES};
use super::{COPIES, DriveMap, MARK_KEY, MapOptions, ShardMap, cell, verify};
use bytes::{Buf, Bytes};
use crypto::cluster_key;
use env::durable;
use lsm_tree::checksum::ChecksummedWriter;
use lsm_tree::file::CURRENT_VERSION_FILE;
use lsm_tree::merge::Merger;
use map::WriteSet;
use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use types::ShardId;

/// Begins the mark of a store that may have lost records. The newest mark that was readable follows, if there is one.
pub const SALVAGED_MARK: &[u8] = &[0xff];

const COMMIT_BYTES: usize = 1 << 20;
const EIO: i32 = 5;

/// A store whose table list or one of whose tables is missing, or does not match its checksum.
pub struct DamagedStore {
    /// Its directory.
    pub path: PathBuf,
    /// The directory of all stores of its drive.
    map_dir: PathBuf,
    shard: ShardId,
    generation: u64,
}

/// Reads all stores in `map_dir`, and changes nothing. Blocks on the disk.
///
/// # Errors
/// Those of the file system that are no damage, such as a lack of permission.
pub fn damaged_stores(map_dir: &Path) -> io::Result<Vec<DamagedStore>> {
    let mut found = Vec::new();
    for path in children(&map_dir.join(COPIES))? {
        let Some((shard, generation)) = name_of(&path) else { continue };
        if (tree::is_whole(&path)? || tree::has_lost_current(&path)?) && !is_intact(&path)? {
            found.push(DamagedStore { path, map_dir: map_dir.to_owned(), shard, generation });
        }
    }
    Ok(found)
}

impl DamagedStore {
    /// Creates the next generation from the readable records, and moves the damaged files to `map.damaged`. Returns
    /// their new directory, and whether records may be lost. It can be repeated after a crash. Blocks on the disk.
    ///
    /// # Errors
    /// Those of the file system. The damaged files are never changed.
    pub fn salvage(&self) -> io::Result<(PathBuf, bool)> {
        if cluster_key::get().is_some() {
            return Err(io::Error::other("a process that has the cluster key cannot copy stored values"));
        }
        let name = |generation: u64| format!("{}.{generation}", self.shard.0);
        let (staging, next) = (self.map_dir.with_extension("new"), name(self.generation + 1));
        let mut has_lost = true;
        if !self.is_replaced()? {
            unless_lost(fs::remove_dir_all(&staging))?;
            let stores = DriveMap::open(&staging, &MapOptions::default()).map_err(io::Error::other)?;
            let store = stores.create(self.shard, self.generation + 1).map_err(io::Error::other);
            let copied = store.and_then(|store| copy_records(&self.path, &store));
            stores.release();
            has_lost = copied?;
            fs::rename(staging.join(COPIES).join(&next), self.path.with_file_name(&next))?;
            durable::sync_parent(&self.path)?;
        }
        let (all, mut number) = (self.map_dir.with_extension("damaged"), 1_u32);
        while all.join(number.to_string()).try_exists()? {
            number += 1;
        }
        let parent = all.join(number.to_string());
        let kept = parent.join(name(self.generation));
        fs::create_dir_all(&parent)?;
        durable::sync_parent(&parent)?;
        durable::sync_parent(&all)?;
        fs::rename(&self.path, &kept)?;
        durable::sync_parent(&kept)?;
        durable::sync_parent(&self.path)?;
        unless_lost(fs::remove_dir_all(&staging))?;
        Ok((kept, has_lost))
    }

    /// Whether the shard has a later generation, as after an interrupted salvage.
    fn is_replaced(&self) -> io::Result<bool> {
        for path in children(&self.map_dir.join(COPIES))? {
            let is_later = name_of(&path).is_some_and(|it| it.0 == self.shard && it.1 > self.generation);
            if is_later && tree::is_whole(&path)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Copies the newest readable version of each key in the tree `dir`. Returns whether records may be lost.
fn copy_records(dir: &Path, store: &ShardMap) -> io::Result<bool> {
    let listed = listed_tables(dir)?;
    // Without the list, a table may be missing, unfinished or obsolete.
    let has_lost = Cell::new(listed.is_none());
    let paths: Vec<PathBuf> = match &listed {
        Some(tables) => tables.iter().map(|(path, _)| path.clone()).collect(),
        None => children(&dir.join(TABLES))?,
    };
    let mut tables = Vec::new();
    for path in paths {
        match unless_lost(File::open(path))? {
            Some(file) => tables.push(blocks::records(file, &has_lost).map(Ok::<_, lsm_tree::Error>)),
            None => has_lost.set(true),
        }
    }
    let (mut changes, mut bytes, mut mark, mut previous) = (WriteSet::default(), 0, Vec::new(), None);
    for record in Merger::new(tables) {
        let record = record.map_err(io::Error::other)?;
        let key = &record.key.user_key;
        // The newest version of a key comes first.
        if previous.replace(key.clone()).as_ref() == Some(key) || record.is_tombstone() {
            continue;
        }
        match cell::open(key, &record.value) {
            Ok(value) if **key == *MARK_KEY => mark = value.to_vec(),
            Ok(value) => {
                bytes += key.len() + value.len();
                changes.record(key, Some(Bytes::copy_from_slice(value)));
            }
            Err(_) => has_lost.set(true),
        }
        if bytes >= COMMIT_BYTES {
            store.commit(&std::mem::take(&mut changes), SALVAGED_MARK).map_err(io::Error::other)?;
            bytes = 0;
        }
    }
    let has_lost = has_lost.get() || mark.is_empty();
    if has_lost {
        mark = [SALVAGED_MARK, mark.as_slice()].concat();
        let listed = if listed.is_some() { listed } else { matching_list(dir)? };
        changes.record(DOUBT_KEY, listed.as_deref().map(doubt::find).transpose()?);
    }
    store.commit(&changes, &mark).and_then(|()| store.persist()).map_err(io::Error::other)?;
    Ok(has_lost)
}

fn is_intact(dir: &Path) -> io::Result<bool> {
    let Some(tables) = listed_tables(dir)? else { return Ok(false) };
    for (path, expected) in tables {
        if checksum(&path)? != Some(expected) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The tables of the tree in `dir` with their checksums; `None` if its table list is damaged.
fn listed_tables(dir: &Path) -> io::Result<Option<Vec<(PathBuf, u128)>>> {
    let current = unless_lost(fs::read(dir.join(CURRENT_VERSION_FILE)))?;
    let Some((version, expected)) = current.as_deref().and_then(verify::parse_current) else {
        return Ok(None);
    };
    let path = dir.join(format!("v{version}"));
    if checksum(&path)? != Some(expected) {
        return Ok(None);
    }
    let tables = read_list(dir, &path)?;
    tables.map(Some).ok_or_else(|| io::Error::other(format!("{} has an unknown format", path.display())))
}

/// A table list that names exactly the tables in `dir`, with their checksums. It needs no checksum of its own.
fn matching_list(dir: &Path) -> io::Result<Option<Vec<(PathBuf, u128)>>> {
    let mut present = Vec::new();
    for path in children(&dir.join(TABLES))? {
        let Some(sum) = checksum(&path)? else { return Ok(None) };
        present.push((path, sum));
    }
    for path in children(dir)?.into_iter().filter(|path| path.is_file()) {
        if let Some(tables) = unless_lost(read_list(dir, &path))?.flatten()
            && tables.len() == present.len()
            && present.iter().all(|table| tables.contains(table))
        {
            return Ok(Some(tables));
        }
    }
    Ok(None)
}

fn read_list(dir: &Path, path: &Path) -> io::Result<Option<Vec<(PathBuf, u128)>>> {
    let (section, list) = (blocks::section(&File::open(path)?, b"tables"), fs::read(path)?);
    Ok(section.and_then(|at| parse_list(dir, list.get(usize::try_from(at.start).ok()?..)?)))
}

/// The list has levels, a level has runs, and a run has tables. Each of the three begins with its count.
fn parse_list(dir: &Path, mut list: &[u8]) -> Option<Vec<(PathBuf, u128)>> {
    let mut tables = Vec::new();
    for _level in 0..list.try_get_u8().ok()? {
        for _run in 0..list.try_get_u8().ok()? {
            for _table in 0..list.try_get_u32_le().ok()? {
                let id = list.try_get_u64_le().ok()?;
                let _checksum_kind = list.try_get_u8().ok()?;
                tables.push((dir.join(TABLES).join(id.to_string()), list.try_get_u128_le().ok()?));
                // Only tables that are ingested have an offset to their commit numbers, and Plexus ingests none.
                let _commit_offset = list.try_get_u64_le().ok()?;
            }
        }
    }
    Some(tables)
}

fn checksum(path: &Path) -> io::Result<Option<u128>> {
    let mut hasher = ChecksummedWriter::new(io::sink());
    let read = File::open(path).and_then(|mut file| io::copy(&mut file, &mut hasher));
    Ok(unless_lost(read)?.map(|_| hasher.checksum().into_u128()))
}

fn children(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = unless_lost(fs::read_dir(dir))?;
    entries.into_iter().flatten().map(|entry| entry.map(|entry| entry.path())).collect()
}

/// `None` if the file is missing, or the disk cannot read it.
fn unless_lost<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound || error.raw_os_error() == Some(EIO) => Ok(None),
        result => result.map(Some),
    }
}
