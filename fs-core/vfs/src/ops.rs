//! One operation, one file.

mod access;
mod adopt_clients;
mod allocate;
mod caching;
mod clone_range;
mod close;
mod commit;
mod direct;
mod end_client;
mod filesystem;
mod find;
mod getattr;
mod handle;
mod holders;
mod kept_client;
mod link;
mod list;
mod lock;
mod lookup;
mod lookup_folded;
mod lookup_path;
mod mkdir;
mod mknod;
mod note_read;
mod open;
mod progress;
mod put;
mod read;
mod readdir;
mod readlink;
mod remove_if;
mod rename;
mod retain;
mod rmdir;
mod seek;
mod setattr;
mod stage;
mod stat_handle;
mod statfs;
mod stream;
mod symlink;
mod system;
mod tmpfile;
mod unlink;
mod watch;
mod write;
mod xattr;

pub use access::{Access, AccessReply};
pub use adopt_clients::AdoptClients;
pub use allocate::{Allocate, AllocateHow};
pub use caching::{
    BREAK_TIMEOUT_MS, BreakCursor, CacheBreak, CacheGuard, CacheKey, CacheRequest, CacheState, CacheUse,
    Caching, OpenIntent, PollBreaks, PollBreaksReply,
};
pub use clone_range::CloneRange;
pub use close::Close;
pub use commit::{Commit, CommitReply};
pub use direct::{
    ChunkReceipt, GrantWrite, GrantWriteReply, Layout, LayoutRun, ReadLayout, ReadLayoutReply, StripeGrant,
    WriteDirect,
};
pub use end_client::EndClient;
pub use filesystem::{Filesystem, FilesystemReply};
pub use find::{Find, FindReply};
pub use getattr::{GetAttr, GetAttrReply};
pub use handle::{
    CheckName, EntryPath, Handle, HandleLock, HandleMode, HandleOp, HandleState, HandleTarget, NameHandle,
    OpenHandle, OpenHandleReply, OpenName, Rights, UseHandle,
};
pub use holders::{HeldDelegation, HeldLock, HeldOpen, ListHolders, ListHoldersReply};
pub use kept_client::{ForgetRequests, Head, KeepClient, KeptClients, KeptClientsReply, Reclaimed};
pub use link::{Link, LinkReply};
pub use list::{List, ListEntry, ListReply};
pub use lock::{Lock, LockKind, LockOwner, LockSpace, ReleaseOwner, TestLock, TestLockReply};
pub use lookup::{Lookup, LookupParent, LookupReply};
pub use lookup_folded::{LookupFolded, LookupFoldedReply};
pub use lookup_path::{LookupPath, LookupPathReply, PATH_NAMES_MAX, PassedDirectory, PathEnd};
pub use mkdir::{CreateReply, DirChange, Mkdir};
pub use mknod::{Mknod, NodeKind};
pub use note_read::NoteRead;
pub use open::{Create, CreateHow, Open, OpenAccess, OpenId, OpenReply, OpenTarget, Reopen};
pub use progress::{ProgressReply, QueryProgress};
pub use put::{Put, PutIf, PutReply, PutSource};
pub use read::{Read, ReadReply};
pub use readdir::{DirEntry, ReadDir, ReadDirReply};
pub use readlink::{ReadLink, ReadLinkReply};
pub use remove_if::RemoveIf;
pub use rename::{Rename, RenameHow, RenameReply};
pub use retain::{Retain, SetGuard};
pub use rmdir::Rmdir;
pub use seek::{Seek, SeekReply, SeekWhat};
pub use setattr::SetAttrOf;
pub use stage::Stage;
pub use stat_handle::{StatHandle, StatHandleReply};
pub use statfs::{StatFs, StatFsReply};
pub use stream::{CreateStream, ListStreams, NamedStream};
pub use symlink::Symlink;
pub use system::{GetSystem, GetSystemReply, SetSystem, System, SystemReply, SystemValue};
pub use tmpfile::Tmpfile;
pub use unlink::{RemoveReply, Unlink};
pub use watch::{EntryChange, UseWatcher, WatchChange, WatchEvent, WatchOp, change_filter};
pub use write::{Durability, Verifier, Write, WriteOffset, WriteReply};
pub use xattr::{
    GetXattr, GetXattrReply, ListXattr, ListXattrReply, RemoveXattr, SetXattr, SetXattrHow, SetXattrReply,
};
