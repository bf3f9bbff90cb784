//! Rewrites replies and callbacks for a mount: encrypts the numbers in them, and hides other clients.

use super::Session;
use super::calls::leased_file;
use super::sealing::Kind;
use rpc::callback::Callback;
use rpc::wire::{Answer, Piggyback};
use types::FsError;
use vfs::*;

/// Stands in for the owner of another client's lock.
const OTHER_OWNER: LockOwner = LockOwner { client: ClientId(u128::MAX), owner: 0 };

impl Session {
    pub(super) fn seal_answer(&self, mut answer: Answer) -> Answer {
        match &mut answer {
            Answer::Done(outcome, piggyback) => {
                if let Ok(reply) = outcome
                    && let Err(error) = self.seal_reply(reply)
                {
                    *outcome = Err(error);
                }
                if let Some(Piggyback::Delegated(id, _, dir)) = piggyback {
                    self.sealer.seal(Kind::Delegation, &mut id.0);
                    if let Some(dir) = dir {
                        self.sealer.seal_file(&mut dir.attr.file);
                    }
                }
                if let Some(Piggyback::Directory(dir, renamed)) = piggyback {
                    self.sealer.seal_file(&mut dir.attr.file);
                    if let Some(renamed) = renamed {
                        self.sealer.seal_file(&mut renamed.1.file);
                    }
                }
            }
            Answer::Callbacks(callbacks) => callbacks.iter_mut().for_each(|one| self.seal_callback(one)),
            Answer::Tree(Ok(answer)) => self.seal_tree_answer(answer),
            Answer::WriteBehind(Some(id)) => self.sealer.seal(Kind::Delegation, &mut id.0),
            _ => {}
        }
        answer
    }

    fn seal_reply(&self, reply: &mut Reply) -> FsResult<()> {
        let (sealer, root) = (&self.sealer, self.grant.root);
        match reply {
            // The name now belongs to another filesystem than the one that the token was made for.
            Reply::Filesystem(found) if found.root.fs != root.fs => return Err(FsError::Stale),
            Reply::Filesystem(found) => {
                found.root = root;
                sealer.seal_file(&mut found.root);
            }
            Reply::Lookup(LookupReply { attr, .. })
            | Reply::Find(FindReply::Entry(LookupReply { attr, .. }))
            | Reply::GetAttr(GetAttrReply { attr, .. })
            | Reply::SetAttrOf(GetAttrReply { attr, .. })
            | Reply::Access(AccessReply { attr, .. })
            | Reply::Mkdir(CreateReply { attr, .. })
            | Reply::Symlink(CreateReply { attr, .. })
            | Reply::Mknod(CreateReply { attr, .. })
            | Reply::Link(LinkReply { attr, .. })
            | Reply::LookupParent(LookupReply { attr, .. })
            | Reply::Unlink(RemoveReply { gone: Some(attr), .. })
            | Reply::Rmdir(RemoveReply { gone: Some(attr), .. })
            | Reply::Rename(RenameReply { gone: Some(attr), .. }) => sealer.seal_file(&mut attr.file),
            Reply::Open(opened) | Reply::Tmpfile(opened) => {
                sealer.seal_file(&mut opened.attr.file);
                sealer.seal(Kind::Open, &mut opened.open.0);
            }
            Reply::ReadDir(listing) => {
                for entry in &mut listing.entries {
                    sealer.seal_file(&mut entry.file);
                    if let Some(attr) = &mut entry.attr {
                        attr.file = entry.file;
                    }
                }
            }
            Reply::TestLock(TestLockReply { conflict: Some((owner, ..)) }) => {
                let own = LockOwner { client: self.claimed_client, ..*owner };
                *owner = if owner.client == self.client { own } else { OTHER_OWNER };
            }
            // These carry no numbers of inodes or opens.
            Reply::StatFs(_)
            | Reply::Find(_)
            | Reply::ReadLink(_)
            | Reply::Unlink(_)
            | Reply::Rmdir(_)
            | Reply::Rename(_)
            | Reply::Close(_)
            | Reply::Read(_)
            | Reply::Write(_)
            | Reply::Commit(_)
            | Reply::Allocate(_)
            | Reply::Seek(_)
            | Reply::CloneRange(_)
            | Reply::GetXattr(_)
            | Reply::SetXattr(_)
            | Reply::ListXattr(_)
            | Reply::RemoveXattr(_)
            | Reply::Lock(_)
            | Reply::TestLock(_)
            | Reply::ReleaseOwner(_)
            | Reply::EndClient(_)
            | Reply::Reclaimed(_)
            | Reply::NoteRead(_)
            | Reply::QueryProgress(_)
            | Reply::ReadLayout(_)
            | Reply::GrantWrite(_)
            | Reply::WriteDirect(_) => {}
            // No token allows these.
            Reply::Reopen(_)
            | Reply::Stage(_)
            | Reply::Put(_)
            | Reply::List(_)
            | Reply::System(_)
            | Reply::GetSystem(_)
            | Reply::SetSystem(_)
            | Reply::Retain(_)
            | Reply::SetGuard(_)
            | Reply::KeepClient(_)
            | Reply::KeptClients(_)
            | Reply::ForgetRequests(_)
            | Reply::LookupFolded(_)
            | Reply::RemoveIf(_)
            | Reply::AdoptClients(_)
            | Reply::OpenHandle(_)
            | Reply::UseHandle(_)
            | Reply::PollBreaks(_)
            | Reply::ListHolders(_)
            | Reply::NameHandle(_)
            | Reply::CheckName(_)
            | Reply::LookupPath(_)
            | Reply::StatHandle(_)
            | Reply::CreateStream(_)
            | Reply::ListStreams(_)
            | Reply::UseWatcher(_) => return Err(FsError::NotSupported),
        }
        Ok(())
    }

    fn seal_callback(&self, callback: &mut Callback) {
        let sealer = &self.sealer;
        match callback {
            Callback::Invalidate(invalidation) => {
                sealer.seal_file(leased_file(&mut invalidation.what));
                sealer.seal(Kind::Lease, &mut invalidation.lease);
            }
            Callback::Flush { file, question }
            | Callback::Discard { file, question, .. }
            | Callback::Changed { file, question, .. } => {
                sealer.seal_file(file);
                sealer.seal(Kind::Callback, question);
            }
            Callback::Recall { file, id } => {
                sealer.seal_file(file);
                sealer.seal(Kind::Delegation, &mut id.0);
            }
            Callback::Fenced { .. } | Callback::Moved { .. } | Callback::Holder { .. } => {}
        }
    }
}
