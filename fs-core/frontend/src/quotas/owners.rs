//! Quotas with several owners.
//!
//! Every owner has the books of all slots, and learns the others' usage and reservations from their news. Between two
//! batches it admits changes alone, up to a share of what a quota has left. For more it first announces a claim and
//! has all owners send their news, so of two owners that want the same space at least one sees the other.

use super::Quotas;
use super::books::Key;
use super::{QuotaState, TENANT_QUOTAS};
use crate::owners::peers::Upkeep;
use namespace::quotas::Note;
use namespace::quotas::records::{Amount, Owner, Target, Usage};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::{FsError, FsId, Slot};
use vfs::OwnerId;

pub(super) type Amounts = BTreeMap<Key, Amount>;

/// The part of the books that concerns the other owners.
#[derive(Default)]
pub(super) struct Sharing {
    /// Their number.
    pub(super) others: u64,
    unsent: Changes,
    /// The reservations and claims that the others know of.
    sent: Amounts,
    /// The reservations and claims of each other owner.
    foreign: BTreeMap<OwnerId, Amounts>,
    /// What this owner has admitted since it last sent news.
    unreported: Amounts,
    /// What requests of this owner are asking for, and the part of it that all owners know of.
    claimed: Amounts,
    confirmed: Amounts,
}

/// The notes in replies to this owner's commands.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Changes {
    usage: BTreeMap<(FsId, Slot, Account), Usage>,
    quotas: BTreeSet<Key>,
    relabels: BTreeSet<(FsId, Slot)>,
    /// The filesystems in which a reply was lost.
    lost: BTreeSet<FsId>,
}

/// Whose usage a record counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Account(#[serde(with = "SentOwner")] Owner);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Owner")]
enum SentOwner {
    User(u32),
    Group(u32),
    Project(u32),
}

/// The quotas' part of an owner's news.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct QuotaNews {
    changes: Changes,
    reserved: Amounts,
}

/// A request to another owner.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum QuotaCall {
    /// A filesystem of this tenant is about to be metered.
    OpenBook(FsId, Target),
    /// Starts the write-back of the data that are reserved in a quota.
    Flush(Key),
    /// Asks the first owner whether a filesystem has directories to relabel.
    IsRelabelling(FsId),
}

fn get(amounts: &Amounts, key: Key) -> Amount {
    amounts.get(&key).copied().unwrap_or_default()
}

fn add(amounts: &mut Amounts, key: Key, amount: Amount) {
    amounts.insert(key, get(amounts, key).plus(amount));
}

fn subtract(amounts: &mut Amounts, key: Key, amount: Amount) {
    match get(amounts, key).minus(amount) {
        Amount { bytes: 0, files: 0 } => amounts.remove(&key),
        left => amounts.insert(key, left),
    };
}

impl Sharing {
    /// What the other owners have reserved or claimed.
    pub(super) fn reserved(&self, key: Key) -> Amount {
        self.foreign.values().fold(Amount::default(), |sum, amounts| sum.plus(get(amounts, key)))
    }

    /// Whether this owner may decide on `amount` with what it knows. `left` is what the quota has left of bytes and
    /// of files.
    pub(super) fn may_decide(&self, key: Key, amount: Amount, left: [u64; 2]) -> bool {
        let (unreported, confirmed) = (get(&self.unreported, key).plus(amount), get(&self.confirmed, key));
        let allowed = |at: usize| (left[at] / (2 * (self.others + 1))).max(confirmed.both()[at]);
        self.others == 0 || (0..2).all(|at| amount.both()[at] == 0 || unreported.both()[at] <= allowed(at))
    }

    pub(super) fn admitted(&mut self, key: Key, amount: Amount) {
        if self.others > 0 {
            add(&mut self.unreported, key, amount);
        }
    }

    pub(super) fn note(&mut self, fs: FsId, note: Note) {
        match note {
            _ if self.others == 0 => {}
            Note::Usage { slot, owner, after, .. } => {
                let known = self.unsent.usage.entry((fs, slot, Account(owner))).or_insert(after);
                if after.serial > known.serial {
                    *known = after;
                }
            }
            Note::Quota(target) => drop(self.unsent.quotas.insert((fs, target))),
            Note::Relabel(slot) => drop(self.unsent.relabels.insert((fs, slot))),
        }
    }

    pub(super) fn note_lost_reply(&mut self, fs: FsId) {
        if self.others > 0 {
            self.unsent.lost.insert(fs);
        }
    }
}

/// Growth that all owners have been told of. It ends when this is dropped.
pub(super) struct Claim {
    quotas: Arc<QuotaState>,
    pub(super) key: Key,
    amount: Amount,
    is_confirmed: bool,
}

impl Drop for Claim {
    fn drop(&mut self) {
        let sharing = &mut self.quotas.books.lock().sharing;
        subtract(&mut sharing.claimed, self.key, self.amount);
        if self.is_confirmed {
            subtract(&mut sharing.confirmed, self.key, self.amount);
        }
    }
}

impl QuotaState {
    /// Takes what the other owners do not know yet. Usage and reservations are of one moment.
    pub(crate) fn take_news(&self) -> Option<QuotaNews> {
        let mut books = self.books.lock();
        let mut reserved = books.own_reservations();
        let sharing = &mut books.sharing;
        sharing.claimed.iter().for_each(|(key, amount)| add(&mut reserved, *key, *amount));
        sharing.unreported.clear();
        let changes = std::mem::take(&mut sharing.unsent);
        let is_same = std::mem::replace(&mut sharing.sent, reserved.clone()) == reserved;
        (!is_same || changes != Changes::default()).then_some(QuotaNews { changes, reserved })
    }

    pub(crate) fn refusals(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

impl Quotas<'_> {
    pub(crate) async fn enter_quota_news(self, from: OwnerId, QuotaNews { changes, reserved }: QuotaNews) {
        let (quotas, now) = (&self.state, self.core.clock.now().seconds);
        let Changes { usage, quotas: changed, relabels, mut lost } = changes;
        {
            let mut books = quotas.books.lock();
            for ((fs, slot, Account(owner)), usage) in usage {
                books.set_usage(fs, (slot, owner), usage, now);
            }
            books.sharing.foreign.insert(from, reserved);
        }
        for &(fs, slot) in &relabels {
            quotas.edit(fs, |book| book.queue_relabel(slot));
        }
        for (fs, target) in changed {
            if self.load_records(fs, vec![target]).await.is_err() {
                lost.insert(fs);
            }
        }
        if !relabels.is_empty() {
            quotas.more.notify_one();
        }
        lost.into_iter().for_each(|fs| quotas.reload(fs));
    }

    /// Tells all owners that `amount` is wanted, and learns what they have admitted and want.
    pub(super) async fn claim_quota(self, key: Key, amount: Amount) -> Result<Claim, FsError> {
        let quotas = self.state;
        add(&mut quotas.books.lock().sharing.claimed, key, amount);
        let mut claim = Claim { quotas: quotas.clone(), key, amount, is_confirmed: false };
        self.core.peers().exchange_news(false).await?;
        add(&mut quotas.books.lock().sharing.confirmed, key, amount);
        claim.is_confirmed = true;
        Ok(claim)
    }

    pub(crate) fn answer_quota_call(self, call: QuotaCall) -> bool {
        let quotas = self.state;
        match call {
            QuotaCall::OpenBook(fs, tenant) => {
                quotas.edit(TENANT_QUOTAS, |_| ());
                quotas.books.lock().set_tenant(fs, tenant, self.core.clock.now().seconds);
                quotas.more.notify_one();
            }
            QuotaCall::Flush(key) => self.flush_soon(key),
            QuotaCall::IsRelabelling(fs) => {
                return quotas.books.lock().get(fs).is_some_and(|book| !book.relabels.is_empty());
            }
        }
        false
    }

    /// The background work of an owner other than the first, which alone stores grace times and relabels.
    pub(super) async fn follow_quotas(self, fs: FsId) -> Result<(), FsError> {
        let quotas = self.state;
        let seen = quotas.edit(fs, |book| {
            book.unsaved.clear();
            book.relabels.clone()
        });
        if seen.is_empty() {
            return Ok(());
        }
        self.core.peers().exchange_news(false).await?;
        let asked =
            self.core.owners().call(OwnerId::FIRST, Upkeep::Quota(QuotaCall::IsRelabelling(fs))).await?;
        if asked.number()? == 0 {
            let mut books = quotas.books.lock();
            books.open(fs).relabels.retain(|slot, number| seen.get(slot) != Some(number));
            if books.open(fs).relabels.is_empty() {
                books.end_moves(fs);
            }
        }
        Ok(())
    }
}
