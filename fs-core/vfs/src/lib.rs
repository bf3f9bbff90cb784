//! The contract between the heads and the file system: one request and reply per operation.
//!
//! Everything here is plain data; nothing of a protocol, of placement or of storage shows. A head
//! turns its wire into these requests and these replies (or [`FsError`]) into its wire. Every
//! change is atomic, and names and attributes are durable when the reply is given; data written
//! with [`Durability::Unstable`] are durable after [`Vfs::commit`], and with them the times that writing them has moved, or that
//! giving their file an owner or mode has that it had already.
//!
//! After a restart nothing is open or locked. Who may have had something is remembered, and in a time of grace
//! claims it again ([`Open::reclaim`], [`Lock::reclaim`]); until the last of them has, or the time is over,
//! [`FsError::Grace`] meets whatever could be in a claim's way, and what lost its last name stays.
//!
//! Semantics are POSIX.1-2017 unless a request says otherwise; the caller's rights are decided on
//! the other side of this contract, in one place.

#![forbid(unsafe_code)]

pub mod audit;
mod backend;
mod batch;
mod callback;
mod confined;
mod ctx;
mod delegation;
mod errno;
mod locks;
mod operation;
mod ops;
mod owners;
mod path;
pub mod tenant;

pub use backend::Backend;
pub use batch::{BATCH_CHANGES_MAX, BUFFERED_BYTES_MAX, BUFFERED_INODES_MAX, Batch, NewInode, TreeChange};
pub use callback::{CallbackHandler, HeadCallback, Subscription};
pub use confined::{Confined, Pause, Tenancy, Throttle};
pub use ctx::{Admission, ClientId, Ctx};
pub use delegation::{AskHolder, Delegate, HolderQuestion, NotDelegated, OpenElsewhere};
pub use errno::errno;
pub use locks::{decided, in_way};
pub use operation::{
    Cancellation, Effect, Effects, Event, Holders, Names, Operation, Overwrite, Retry, Route, Subject,
    Target, TokenRule, owner_of_id,
};
pub use ops::*;
pub use owners::{OwnerId, OwnerMap};
pub use path::{find_directory, inode_number};

use types::{DelegationId, FileId, FsError};

/// A future behind a pointer. Its code is compiled once, in the crate that boxes it.
pub type BoxFuture<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A result as every operation gives it.
pub type FsResult<T> = Result<T, FsError>;

macro_rules! contract {
    ($($(#[$doc:meta])* $method:ident($request:ident) -> $reply:ty;)*) => {
        /// The file system as heads see it. No operation has a default, so no layer can leave one out.
        #[env::boxed]
        pub trait Vfs: Send + Sync + 'static {
            $($(#[$doc])* async fn $method(&self, ctx: &Ctx, request: $request) -> FsResult<$reply>;)*

            /// For `O_DIRECT`: like [`Vfs::read`], but never answered from a client's read cache.
            ///
            /// # Errors
            /// Those of [`Read`].
            async fn read_uncached(&self, ctx: &Ctx, request: Read) -> FsResult<ReadReply> {
                self.read(ctx, request).await
            }

            /// The ID with which the heads of all nodes can read and write through `open`, until it is closed or
            /// its file gets another owner. `None` if the open is lost. A layer that renames opens must override this.
            fn lend_open(&self, open: OpenId) -> Option<OpenId> {
                Some(open)
            }

            /// The opens, other than handles, through which a head's clients have lost a lock or a share reservation.
            /// The head must store that such a client may not reclaim them, and then close them. Until then, a kept
            /// client gets [`FsError::Delay`] for locks, share reservations and [`Reclaimed`]. A layer that renames opens
            /// must override this.
            fn revoked_opens(&self) -> Vec<(ClientId, OpenId)> {
                Vec::new()
            }

            /// Names the time for which this mount has been the only client to change or lock `file`. While the
            /// name stays, no other client has done either.
            fn sole_use(&self, _file: types::FileId) -> Option<types::DelegationId> {
                None
            }

            /// Whether `lock` would make bytes shared that its owner holds exclusively through this mount. Such a grant
            /// cannot be taken back, so a caller that cancels the wait must repeat the request without waiting.
            fn is_downgrade(&self, _lock: &Lock) -> bool {
                false
            }

            /// The tenant whose filesystem names [`Vfs::filesystem`] takes.
            fn tenant(&self) -> &'static str;

            /// Returns once there is a connection to an owner; with several owners, to any of them.
            async fn connected(&self);

            /// Calls `handler` with each callback of this subscription from now on, and takes its result as the
            /// head's answer. A file system that grants nothing of that kind sends none.
            fn subscribe(&self, subscription: Subscription, handler: CallbackHandler);

            /// Delegates a file to the client of `ctx`. Conflicting requests then wait until the client has
            /// returned the delegation with [`Vfs::give_back`].
            ///
            /// # Errors
            /// [`NotDelegated`].
            async fn delegate(&self, ctx: &Ctx, request: Delegate) -> Result<DelegationId, NotDelegated>;

            /// Returns a delegation. Its client has no unsent writes.
            fn give_back(&self, id: DelegationId);

            /// For close(2): returns when the writes buffered for an open are visible to other clients, or will
            /// become so without further calls.
            ///
            /// # Errors
            /// Why a buffered write has failed. [`Vfs::take_loss`] reports it again, since programs ignore the
            /// result of a close. [`FsError::Delay`] if the owner is away, and a process that has written must
            /// call again until it is back.
            async fn settle(&self, file: FileId, open: OpenId) -> FsResult<()>;

            /// For fsync(2), after the commit.
            ///
            /// # Errors
            /// Why an acknowledged write of this mount will never be in the file; once for each open.
            fn take_loss(&self, file: FileId, open: OpenId) -> FsResult<()>;

            /// For fsync(2) of a directory: makes the changes of names durable that a mount has buffered.
            ///
            /// # Errors
            /// Why a buffered change of the directory is lost.
            async fn sync_directory(&self, dir: FileId) -> FsResult<()>;
        }

        /// Any request, for what carries the contract elsewhere or records it.
        #[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
        #[expect(missing_docs, reason = "each variant is documented by the struct that it holds")]
        pub enum Request { $($request($request),)* }

        /// The reply to the [`Request`] of the same name.
        #[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
        #[expect(missing_docs, reason = "each variant is documented by the struct that it holds")]
        pub enum Reply { $($request($reply),)* }

        impl Request {
            /// Runs the request on `vfs`.
            ///
            /// # Errors
            /// Those of the operation.
            pub fn run<'a>(self, vfs: &'a dyn Vfs, ctx: &'a Ctx) -> BoxFuture<'a, FsResult<Reply>> {
                match self {
                    $(Request::$request(request) => {
                        let reply = vfs.$method(ctx, request);
                        Box::pin(async move { reply.await.map(Reply::$request) })
                    })*
                }
            }

            /// See [`Operation::is_read_only`].
            #[must_use]
            pub fn is_read_only(&self) -> bool {
                match self { $(Request::$request(it) => it.is_read_only(),)* }
            }

            /// See [`Operation::route`].
            #[must_use]
            pub fn route(&self) -> Route {
                match self { $(Request::$request(it) => it.route(),)* }
            }

            /// See [`Operation::effects`].
            #[must_use]
            pub fn effects(&self) -> Effects {
                match self { $(Request::$request(it) => it.effects(),)* }
            }

            /// See [`Operation::holders`].
            #[must_use]
            pub fn holders(&self) -> Holders<'_> {
                match self { $(Request::$request(it) => it.holders(),)* }
            }

            /// See [`Operation::audit_event`].
            #[must_use]
            pub fn audit_event(self) -> Option<Event> {
                match self { $(Request::$request(it) => it.audit_event(),)* }
            }

            /// See [`Operation::is_of_heads`].
            #[must_use]
            pub fn is_of_heads(&self) -> bool {
                match self { $(Request::$request(it) => it.is_of_heads(),)* }
            }

            /// See [`Operation::token_rule`].
            #[must_use]
            pub fn token_rule(&mut self) -> TokenRule<'_> {
                match self { $(Request::$request(it) => it.token_rule(),)* }
            }

            /// The operation's name, for logs and counters.
            #[must_use]
            pub fn name(&self) -> &'static str {
                match self { $(Request::$request(_) => stringify!($method),)* }
            }
        }

        $(impl From<$request> for Request {
            fn from(request: $request) -> Request { Request::$request(request) }
        })*
    };
}

/// Calls the macro `$callback` with all operations. Their order is part of the wire format, so new ones go last.
#[macro_export]
macro_rules! with_operations {
    ($callback:ident) => {
        $callback! {
            /// Finds a filesystem by name.
            filesystem(Filesystem) -> FilesystemReply;
            /// Capacity and counts of a filesystem.
            statfs(StatFs) -> StatFsReply;
            /// Finds an entry of a directory.
            lookup(Lookup) -> LookupReply;
            /// Finds an entry of a directory, or that there is none.
            find(Find) -> FindReply;
            /// Finds the parent of a directory; the root's is itself.
            lookup_parent(LookupParent) -> LookupReply;
            /// Reads attributes.
            getattr(GetAttr) -> GetAttrReply;
            /// Changes attributes; changing the size cuts or extends.
            setattr(SetAttrOf) -> GetAttrReply;
            /// Asks which rights the caller has.
            access(Access) -> AccessReply;
            /// Makes a directory.
            mkdir(Mkdir) -> CreateReply;
            /// Makes a symbolic link.
            symlink(Symlink) -> CreateReply;
            /// Makes a device node, FIFO, socket or regular file without opening it.
            mknod(Mknod) -> CreateReply;
            /// Reads the target of a symbolic link.
            readlink(ReadLink) -> ReadLinkReply;
            /// Gives an inode another name.
            link(Link) -> LinkReply;
            /// Removes the name of anything but a directory.
            unlink(Unlink) -> RemoveReply;
            /// Removes an empty directory.
            rmdir(Rmdir) -> RemoveReply;
            /// Moves or exchanges names.
            rename(Rename) -> RenameReply;
            /// Lists a directory from a cookie on.
            readdir(ReadDir) -> ReadDirReply;
            /// Opens a regular file, and creates it first when asked to.
            open(Open) -> OpenReply;
            /// Changes what an open may do (OPEN_DOWNGRADE and upgrades of the same owner).
            reopen(Reopen) -> ();
            /// Ends an open; its byte-range locks end with it only where the head releases them.
            close(Close) -> ();
            /// Reads data.
            read(Read) -> ReadReply;
            /// Writes data.
            write(Write) -> WriteReply;
            /// Makes what was written durable.
            commit(Commit) -> CommitReply;
            /// Reserves, frees or zeroes a run of bytes.
            allocate(Allocate) -> ();
            /// Finds data or a hole.
            seek(Seek) -> SeekReply;
            /// Lets two files share a run of bytes; later writes to either do not show in the other.
            clone_range(CloneRange) -> ();
            /// Reads an extended attribute.
            getxattr(GetXattr) -> GetXattrReply;
            /// Sets an extended attribute.
            setxattr(SetXattr) -> SetXattrReply;
            /// Lists the names of extended attributes.
            listxattr(ListXattr) -> ListXattrReply;
            /// Removes an extended attribute.
            removexattr(RemoveXattr) -> SetXattrReply;
            /// Makes a file that has no name yet.
            stage(Stage) -> OpenReply;
            /// Puts a whole file at a name, in one step.
            put(Put) -> PutReply;
            /// Lists a directory in the order of names.
            list(List) -> ListReply;
            /// Finds the directory for what heads keep.
            system(System) -> SystemReply;
            /// Reads all system attributes.
            getsystem(GetSystem) -> GetSystemReply;
            /// Sets or removes a system attribute.
            setsystem(SetSystem) -> GetAttrReply;
            /// Retains a file.
            retain(Retain) -> GetAttrReply;
            /// Guards a directory on the way to what is retained.
            set_guard(SetGuard) -> GetAttrReply;
            /// Takes, changes or gives up a byte-range lock, waiting when asked to.
            lock(Lock) -> ();
            /// Asks which lock would stand in the way.
            test_lock(TestLock) -> TestLockReply;
            /// Gives up every lock of an owner on a file.
            release_owner(ReleaseOwner) -> ();
            /// Ends a client: its opens, locks and waits are gone, and what was kept and remembered of it.
            end_client(EndClient) -> ();
            /// Keeps what a head has to know of a client after a restart.
            keep_client(KeepClient) -> ();
            /// Lists what a head has kept.
            kept_clients(KeptClients) -> KeptClientsReply;
            /// Ends a client's claims of what it had before a restart.
            reclaimed(Reclaimed) -> ();
            /// Forgets the replies to changes that will not be sent again.
            forget_requests(ForgetRequests) -> ();
            /// Finds an entry of a directory, ignoring case.
            lookup_folded(LookupFolded) -> LookupFoldedReply;
            /// Removes a name if it still leads to a given inode.
            remove_if(RemoveIf) -> RemoveReply;
            /// Lets the clients of a restarted head reclaim the opens and locks that are still held for them.
            adopt_clients(AdoptClients) -> ();
            /// Opens a handle, and creates its file or directory first when asked to.
            open_handle(OpenHandle) -> OpenHandleReply;
            /// Queries, locks, marks for deletion or closes a handle.
            use_handle(UseHandle) -> HandleState;
            /// Waits for breaks of an SMB head's oplocks and leases.
            poll_breaks(PollBreaks) -> PollBreaksReply;
            /// Lists the opens, locks, leases and delegations of an inode.
            list_holders(ListHolders) -> ListHoldersReply;
            /// Renames or links the inode of a handle.
            name_handle(NameHandle) -> HandleState;
            /// Checks that a name is not delete-pending.
            check_name(CheckName) -> ();
            /// Creates a named stream.
            create_stream(CreateStream) -> NamedStream;
            /// Lists named streams.
            list_streams(ListStreams) -> Vec<NamedStream>;
            /// Watches directories for changes.
            use_watcher(UseWatcher) -> Vec<WatchEvent>;
            /// Creates and opens a file without a name.
            tmpfile(Tmpfile) -> OpenReply;
            /// Sets a file's access time after a read.
            note_read(NoteRead) -> ();
            /// Reads data, or finds the stripes that hold them.
            read_layout(ReadLayout) -> ReadLayoutReply;
            /// Grants stripes that the client writes itself.
            grant_write(GrantWrite) -> GrantWriteReply;
            /// Commits granted stripes.
            write_direct(WriteDirect) -> WriteReply;
            /// Looks up the names of a path, ignoring case.
            lookup_path(LookupPath) -> LookupPathReply;
            /// Opens a handle and closes it again.
            stat_handle(StatHandle) -> StatHandleReply;
            /// Asks how far a write, allocation or reflink has got.
            query_progress(QueryProgress) -> ProgressReply;
        }
    };
}

with_operations!(contract);
