//! Quota for metadata write-behind. A mount has acknowledged the changes of a batch, so a quota must not refuse it.
//!
//! A tree therefore has a *credit*: a reservation of all that a mount can buffer. A batch draws on it, and the mount
//! goes on buffering only if it is refilled. A request that fails only because of reservations has the tree recalled.
//! A quota that is newer than the credit admits the same amount without a reservation, as an *overdraft*.

use super::books::{Book, Key, Need, Refusal};
use super::{QuotaState, Quotas, Reservation};
use crate::owners::peers::Verdict;
use namespace::BatchStep;
use namespace::quotas::records::{Amount, Owner, Owners, Target};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use types::{Cred, FileId, InodeId, Time};
use vfs::{BUFFERED_BYTES_MAX, BUFFERED_INODES_MAX, Ctx};

const CREDIT: Amount = Amount { bytes: BUFFERED_BYTES_MAX, files: BUFFERED_INODES_MAX };
/// How long a mount waits for the first owner to grant allowances for a credit.
const ALLOWANCE_TIMEOUT: Duration = Duration::from_secs(1);

/// Locked after a credit, and never together with the books.
#[derive(Default)]
pub(super) struct Credits {
    /// By the root of the tree.
    trees: BTreeMap<FileId, Weak<Mutex<Credit>>>,
    /// The quotas in which a request may be waiting for reservations to end, and until when.
    contended: BTreeMap<Key, Instant>,
}

struct Credit {
    reserved: Reservation,
    /// What batches may still add while they count for a quota that `reserved` lacks.
    overdraft: Amount,
}

/// The reservation for the batches of one tree. It ends when this is dropped.
pub struct TreeCredit(Arc<Mutex<Credit>>);

impl TreeCredit {
    /// Whether another request needs what this reserves, so that the tree should be recalled.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        let credit = self.0.lock();
        credit.reserved.held.iter().any(|(key, _)| credit.reserved.quotas.is_contended(*key))
    }
}

impl QuotaState {
    /// Ends the credits in a quota, and grants none for so long.
    pub(super) fn contend(&self, key: Key, duration: Duration) {
        let (mut credits, now) = (self.credits.lock(), Instant::now());
        credits.contended.retain(|_, until| *until > now);
        credits.contended.insert(key, now + duration);
    }

    fn is_contended(&self, key: Key) -> bool {
        self.credits.lock().contended.get(&key).is_some_and(|until| *until > Instant::now())
    }

    fn credit_of(&self, root: FileId) -> Option<Arc<Mutex<Credit>>> {
        self.credits.lock().trees.get(&root)?.upgrade()
    }
}

impl Quotas<'_> {
    /// The credit for a new tree, or for a batch that a mount replays after a restart. It may be empty:
    /// [`Self::refill_credit`] decides whether the tree may be buffered.
    #[env::boxed]
    pub async fn open_credit(&self, ctx: &Ctx, root: FileId) -> Option<TreeCredit> {
        // The previous run had reserved this.
        let was_reserved = self.state.apply_to(root.fs) && self.is_replay(ctx);
        let keys = if was_reserved { self.quotas_of_tree(&ctx.cred, root).await } else { None };
        let need = keys.into_iter().flatten().map(|key| (key, CREDIT)).collect();
        let credit =
            Arc::new(Mutex::new(Credit { reserved: self.reserve(need, true).ok()?, overdraft: CREDIT }));
        let mut credits = self.state.credits.lock();
        credits.trees.retain(|_, other| other.strong_count() > 0);
        credits.trees.insert(root, Arc::downgrade(&credit));
        Some(TreeCredit(credit))
    }

    /// Returns whether the quotas will admit all that `cred` can buffer below `root`.
    #[env::boxed]
    pub async fn refill_credit(&self, cred: &Cred, root: FileId) -> bool {
        !self.state.apply_to(root.fs) || self.try_refill(cred, root).await.is_some()
    }

    async fn try_refill(self, cred: &Cred, root: FileId) -> Option<()> {
        let credit = self.state.credit_of(root)?;
        let is_uniform = has_quotas_of_root(self.state.books.lock().get(root.fs)?, root.ino);
        let keys = self.quotas_of_tree(cred, root).await.filter(|_| is_uniform)?;
        let deadline = Instant::now() + ALLOWANCE_TIMEOUT;
        while Instant::now() < deadline && !keys.iter().any(|key| self.state.is_contended(*key)) {
            let need =
                keys.iter().map(|key| (*key, CREDIT.minus(credit.lock().reserved.amount_in(*key)))).collect();
            match self.reserve(need, false) {
                Ok(more) => {
                    let mut credit = credit.lock();
                    credit.reserved.merge(more);
                    credit.overdraft = CREDIT;
                    return Some(());
                }
                Err(Refusal::Uncovered(resource, amount)) => {
                    let verdict = timeout_at(deadline, self.core.peers().acquire(resource, amount)).await;
                    if !matches!(verdict, Ok(Ok(Verdict::Granted))) {
                        break;
                    }
                }
                Err(_) => break,
            }
        }
        None
    }

    /// The quotas that the inodes of a tree count for. `None` if a buffered chown could move them into a quota: that
    /// may need more than any credit.
    async fn quotas_of_tree(self, cred: &Cred, root: FileId) -> Option<Vec<Key>> {
        // An existing root may be another user's.
        let owners = Owners { uid: cred.uid, ..Owners::of(&self.core.inode(root).await.ok()?) };
        let books = self.state.books.lock();
        let may_move = if cred.uid == 0 {
            books.get(root.fs)?.quotas.keys().any(|it| matches!(it, Target::User(_) | Target::Group(_)))
        } else {
            let mut groups = cred.groups.iter().chain([&cred.gid, &owners.gid]);
            groups.clone().any(|gid| *gid != owners.gid)
                && groups.any(|gid| !books.quotas_of(root.fs, Owner::Group(*gid)).is_empty())
        };
        (!may_move).then(|| books.quotas_over(root.fs, owners))
    }

    /// Moves what a batch needs out of its tree's credit, and leaves the rest in `need`.
    pub(super) fn draw_credit(
        self,
        root: FileId,
        steps: &[(Time, BatchStep)],
        need: &mut Need,
    ) -> Option<Reservation> {
        let credit = self.state.credit_of(root)?;
        let (mut credit, mut held) = (credit.lock(), Need::new());
        for (key, needed) in need.iter_mut() {
            if let Some((_, left)) = credit.reserved.held.iter_mut().find(|(other, _)| *other == *key) {
                let drawn = needed.minus(needed.minus(*left));
                (*left, *needed) = (left.minus(drawn), needed.minus(drawn));
                held.push((*key, drawn));
            }
        }
        need.retain(|(_, amount)| *amount != Amount::default());
        let (added, mut overdrawn) = (added_by(steps), Need::new());
        if added.minus(credit.overdraft) == Amount::default() {
            overdrawn.extend(need.extract_if(.., |(key, _)| !credit.reserved.holds(*key)));
        }
        let mut drawn = Reservation { quotas: self.state.clone(), held, taken: Vec::new() };
        if !overdrawn.is_empty() {
            credit.overdraft = credit.overdraft.minus(added);
            drop(credit);
            drawn.merge(self.reserve(overdrawn, true).ok()?);
        }
        Some(drawn)
    }
}

/// The data and inodes in a batch. A chown only moves usage, so it takes nothing from an overdraft.
fn added_by(steps: &[(Time, BatchStep)]) -> Amount {
    let mut added = Amount::default();
    for (_, step) in steps {
        match step {
            BatchStep::Create { .. } => added.files += 1,
            BatchStep::Append { extents, inline, .. } => {
                added.bytes += extents.iter().map(|extent| extent.length()).sum::<u64>();
                added.bytes += inline.as_ref().map_or(0, |data| data.len() as u64);
            }
            _ => {}
        }
    }
    added
}

/// Whether all inodes of a tree count for the quotas of its root, and for no others.
fn has_quotas_of_root(book: &Book, root: InodeId) -> bool {
    // A tree's directories are in the slot of its root, and have higher numbers.
    let next = book.quotas.range(Target::Directory(InodeId(root.0.saturating_add(1)))..).next();
    let has_inner = matches!(next, Some((Target::Directory(dir), _)) if dir.slot() == root.slot());
    // While directories are relabelled, the tree may be about to enter another quota.
    book.is_settled() && !has_inner
}

impl Reservation {
    fn amount_in(&self, key: Key) -> Amount {
        self.held.iter().find(|(other, _)| *other == key).map(|(_, amount)| *amount).unwrap_or_default()
    }
}
