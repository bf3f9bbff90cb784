//! The layouts of one client (RFC 8881 section 12.5).
//!
//! A layout covers a whole file, with at most one segment for reading and one for writing. A segment that ends is
//! *retired*: its open stays listed until the server has closed it.

use super::{Kind, Need, State, StateTable};
use crate::layouts::DataServer;
use bytes::Bytes;
use nfs_wire::{Stateid, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use types::{Delegation, FileId};
use vfs::OpenId;

/// The kinds of segments.
pub(crate) const BOTH: [Need; 2] = [Need::Read, Need::Write];

#[derive(Default)]
pub(super) struct Layouts {
    files: BTreeMap<FileId, Layout>,
    retired: BTreeSet<(FileId, OpenId)>,
}

struct Layout {
    /// Of its own state.
    index: u64,
    /// The index of the state with which the client first asked for it. That may be a delegation.
    basis: u64,
    /// The file, as the client knows it.
    handle: Bytes,
    /// By [`Need`], each with the seqid of the reply that first carried it.
    segments: [Option<(Segment, u32)>; 2],
}

/// The right to read or to write a file through a data server.
#[derive(Clone, Copy)]
pub(crate) struct Segment {
    pub(crate) need: Need,
    /// Its own open, and the ID of that for data servers.
    pub(crate) open: OpenId,
    pub(crate) lent: OpenId,
    pub(crate) server: DataServer,
    /// The address at which the client asked for it.
    pub(crate) called: SocketAddr,
}

impl StateTable {
    /// The layout that `stateid` names, or `None` for other state of `file`. Its seqid may be old, because clients
    /// send layout operations in parallel.
    fn named_layout(&self, stateid: &Stateid, file: FileId) -> Result<Option<&Layout>, Status> {
        let index = self.index(stateid)?;
        self.find_on(&Stateid { seqid: 0, ..*stateid }, file)?;
        if matches!(self.find(stateid), Err(Status::BadStateId)) {
            return Err(Status::BadStateId);
        }
        Ok(self.layouts.files.get(&file).filter(|layout| layout.index == index))
    }

    pub(crate) fn check_layout(&self, stateid: &Stateid, file: FileId) -> Result<(), Status> {
        self.named_layout(stateid, file)?.map(|_| ()).ok_or(Status::BadStateId)
    }

    pub(super) fn entitling_open(&self, file: FileId, basis: Option<u64>, need: Need) -> Option<OpenId> {
        let mut opens = self.opens.get(&file).into_iter().flatten();
        opens.find_map(|index| self.open_at(*index)?.with(need)).or_else(|| {
            let Some(State { kind: Kind::Delegation(held), .. }) = self.states.get(&basis?) else {
                return None;
            };
            held.open.filter(|_| need == Need::Read || held.kind == Delegation::Write)
        })
    }

    /// An open of the client that allows what a LAYOUTGET with `stateid` asks for.
    pub(crate) fn entitlement(&self, stateid: &Stateid, file: FileId, need: Need) -> Result<OpenId, Status> {
        let basis = self.named_layout(stateid, file)?.map_or(self.index(stateid)?, |layout| layout.basis);
        self.entitling_open(file, Some(basis), need).ok_or(Status::LayoutUnavailable)
    }

    /// Takes in the new segment of a LAYOUTGET, or retires it. Returns what the reply is to carry.
    pub(crate) fn grant_layout(
        &mut self,
        stateid: &Stateid,
        file: FileId,
        handle: Bytes,
        new: Segment,
    ) -> Result<(Stateid, Segment), Status> {
        self.retire_open(file, new.open);
        self.entitlement(stateid, file, new.need)?;
        if !self.guard_allows(file, new.need) {
            return Err(Status::LayoutUnavailable);
        }
        let index = self.index(stateid)?;
        let granted = if self.check_layout(stateid, file).is_ok() {
            self.bump(index).ok_or(Status::BadStateId)?
        } else {
            // The client has forgotten any earlier layout.
            self.remove_layout(file);
            let (own, granted) = self.add(file, Kind::Layout);
            self.layouts.files.insert(file, Layout { index: own, basis: index, handle, segments: [None; 2] });
            granted
        };
        let Layouts { files, retired } = &mut self.layouts;
        let held = &mut files.get_mut(&file).ok_or(Status::BadStateId)?.segments[new.need as usize];
        if let Some((old, since)) = *held {
            // Parallel requests share a segment. A client that knew the old one has given it up.
            if (1..since).contains(&stateid.seqid) {
                return Ok((granted, old));
            }
            retired.insert((file, old.open));
        }
        retired.remove(&(file, new.open));
        *held = Some((new, granted.seqid));
        Ok((granted, new))
    }

    /// LAYOUTRETURN of some segments. Returns the stateid if the layout has others.
    pub(crate) fn return_layout(
        &mut self,
        stateid: &Stateid,
        file: FileId,
        needs: &[Need],
    ) -> Result<Option<Stateid>, Status> {
        self.check_layout(stateid, file)?;
        self.find(stateid)?;
        self.retire_segments(file, needs);
        self.remove_empty_layout(file);
        Ok(if self.has_layout(file) { self.bump(self.index(stateid)?) } else { None })
    }

    pub(crate) fn has_layout(&self, file: FileId) -> bool {
        self.layouts.files.contains_key(&file)
    }

    pub(crate) fn remove_empty_layout(&mut self, file: FileId) {
        if self.layouts.files.get(&file).is_some_and(|layout| layout.segments.iter().all(Option::is_none)) {
            self.remove_layout(file);
        }
    }

    pub(crate) fn return_all_layouts(&mut self) {
        for file in self.layout_files() {
            self.remove_layout(file);
        }
    }

    /// Retires the segments to which the client is no longer entitled, and the layout with its last open.
    pub(crate) fn trim_layout(&mut self, file: FileId) {
        let Some(basis) = self.layouts.files.get(&file).map(|layout| layout.basis) else { return };
        let lost: Vec<Need> =
            BOTH.into_iter().filter(|need| self.entitling_open(file, Some(basis), *need).is_none()).collect();
        if lost == BOTH { self.remove_layout(file) } else { self.retire_segments(file, &lost) }
    }

    /// Retires all segments of the layouts that have a stale one, and returns their files.
    pub(crate) fn retire_stale_layouts(&mut self, mut is_stale: impl FnMut(&Segment) -> bool) -> Vec<FileId> {
        let mut files = Vec::new();
        for (file, layout) in &self.layouts.files {
            if layout.segments.iter().flatten().any(|(segment, _)| is_stale(segment)) {
                files.push(*file);
            }
        }
        files.iter().for_each(|file| self.retire_segments(*file, &BOTH));
        files
    }

    /// The stateid and the handle for a new CB_LAYOUTRECALL.
    pub(crate) fn recall_layout(&mut self, file: FileId) -> Option<(Stateid, Bytes)> {
        let (index, handle) = self.layouts.files.get(&file).map(|it| (it.index, it.handle.clone()))?;
        Some((self.bump(index)?, handle))
    }

    fn remove_layout(&mut self, file: FileId) {
        self.retire_segments(file, &BOTH);
        if let Some(layout) = self.layouts.files.remove(&file) {
            self.states.remove(&layout.index);
        }
    }

    pub(crate) fn retire_segments(&mut self, file: FileId, needs: &[Need]) {
        let Some(layout) = self.layouts.files.get_mut(&file) else { return };
        for need in needs {
            let ended = layout.segments[*need as usize].take();
            self.layouts.retired.extend(ended.map(|(segment, _)| (file, segment.open)));
        }
    }

    pub(crate) fn retire_open(&mut self, file: FileId, open: OpenId) {
        self.layouts.retired.insert((file, open));
    }

    pub(crate) fn retired_opens(&self, file: FileId) -> Vec<OpenId> {
        let of_file = self.layouts.retired.range((file, OpenId(0))..=(file, OpenId(u64::MAX)));
        of_file.map(|(_, open)| *open).collect()
    }

    pub(crate) fn forget_retired(&mut self, file: FileId, open: OpenId) {
        self.layouts.retired.remove(&(file, open));
    }

    /// The files with a layout, a retired segment or a write guard.
    pub(crate) fn layout_files(&self) -> BTreeSet<FileId> {
        let retired = self.layouts.retired.iter().map(|(file, _)| file);
        self.layouts.files.keys().chain(retired).chain(self.guards.keys()).copied().collect()
    }
}
