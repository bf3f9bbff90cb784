//! Checks and rewrites a mount's calls about delegated trees.
//!
//! The state machine confines a batch to the root and the numbers that the server has reserved.

use super::files::FileUse;
use super::sealing::Kind;
use super::subtree::is_whole_filesystem;
use super::{Gate, Session};
use rpc::tree::{TreeAnswer, TreeCall};
use std::collections::BTreeSet;
use types::{Cred, FileId, FsError};
use vfs::{BATCH_CHANGES_MAX, Ctx, FsResult, LookupParent, TreeChange, Vfs};

impl Gate {
    /// Rewrites the call into what the token allows, or refuses it.
    pub(super) async fn admit_tree_call(
        &self,
        session: &Session,
        ctx: &mut Ctx,
        root: &mut FileId,
        call: &mut TreeCall,
    ) -> FsResult<()> {
        if session.grant.read_only {
            return Err(FsError::ReadOnly);
        }
        self.unseal_file(session, root)?;
        session.admit_caller(ctx)?;
        self.subtrees.check(&*self.vfs, session.grant.root, *root).await?;
        let (id, changes) = match call {
            // A batch that waits for a limit may come too late, and would be lost.
            TreeCall::Delegate | TreeCall::DelegateExisting | TreeCall::Reserve(_)
                if session.is_limited() =>
            {
                return Err(FsError::Busy);
            }
            TreeCall::Delegate | TreeCall::DelegateExisting => return Ok(()),
            TreeCall::Reserve(id) => (id, &mut [][..]),
            TreeCall::Apply(_, changes) if changes.len() > BATCH_CHANGES_MAX => return Err(FsError::Invalid),
            TreeCall::Apply(id, changes) => (id, &mut changes[..]),
        };
        session.sealer.unseal(Kind::Delegation, &mut id.0);
        let (mut all_dirs, mut created, mut by_number) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let is_subtree = !is_whole_filesystem(session.grant.root);
        for (_, change) in changes {
            let creates = matches!(change, TreeChange::Create { .. });
            let (dirs, files) = change.inodes_mut();
            let has_no_name = dirs[0].is_none();
            for dir in dirs.into_iter().flatten() {
                self.unseal_plausible(session, dir)?;
                all_dirs.insert(*dir);
            }
            for file in files.into_iter().flatten() {
                self.unseal_plausible(session, file)?;
                // A batch that creates a file with the number of an existing one fails at that step.
                if is_subtree && creates {
                    created.insert(*file);
                } else if is_subtree && has_no_name && !created.contains(&*file) {
                    by_number.insert(*file);
                }
            }
        }
        for file in by_number {
            self.check_file(session, file, FileUse::Other).await?;
        }
        // A directory may have been moved out of the tree, and then out of the token's directory.
        for dir in all_dirs {
            match Box::pin(self.vfs.lookup_parent(&Ctx::new(Cred::root()), LookupParent { dir })).await {
                // The batch creates it, or has removed it.
                Err(FsError::Stale) => {}
                _ => self.subtrees.check(&*self.vfs, session.grant.root, dir).await?,
            }
        }
        Ok(())
    }

    /// Ends at the first guess, so that a batch is no better than a request for trying numbers.
    fn unseal_plausible(&self, session: &Session, file: &mut FileId) -> FsResult<()> {
        self.unseal_file(session, file)?;
        if super::sealing::looks_forged(*file) { Err(FsError::Stale) } else { Ok(()) }
    }
}

impl Session {
    pub(super) fn is_limited(&self) -> bool {
        self.throttle.as_ref().is_some_and(|it| it.limits_bandwidth() || it.limits_operations())
    }

    pub(super) fn seal_tree_answer(&self, answer: &mut TreeAnswer) {
        if let TreeAnswer::GrantedExisting(grant, names) = answer {
            names.entry.take_if(|_| grant.attr.file == self.grant.root);
            names.entry.iter_mut().for_each(|(dir, _)| self.sealer.seal_file(dir));
            names.entries.iter_mut().for_each(|(_, file)| self.sealer.seal_file(file));
        }
        let numbers = match answer {
            TreeAnswer::Granted(grant) | TreeAnswer::GrantedExisting(grant, _) => {
                self.sealer.seal(Kind::Delegation, &mut grant.id.0);
                self.sealer.seal_file(&mut grant.attr.file);
                &mut grant.numbers
            }
            TreeAnswer::Reserved(numbers) => numbers,
            TreeAnswer::Applied { may_continue } => return *may_continue &= !self.is_limited(),
            TreeAnswer::Supported => return,
        };
        numbers.iter_mut().for_each(|file| self.sealer.seal_file(file));
    }
}
