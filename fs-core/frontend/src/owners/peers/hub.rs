//! The first owner's side of the exchanges: it queues notices for each owner, passes on reports, and grants allowances.
//! An exchange calls no other owner.

use super::grantor::{Grantor, Statement, Supply};
use super::news::{News, NewsReply};
use super::{Notice, Notices, Peers, Report, Resource};
use crate::{Core, Frontend};
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;
use types::FsError;
use vfs::{OwnerId, OwnerMap};

/// How often the drives' free space is read while owners write.
const MEASURE_PERIOD: Duration = Duration::from_secs(1);

/// Locked before the quotas' books, never after.
#[derive(Default)]
pub(super) struct Hub {
    members: BTreeMap<OwnerId, Member>,
    grantor: Grantor,
}

/// An owner that has reported to this first owner, which is one of them.
#[derive(Default)]
struct Member {
    /// The epoch and the sequence number of its last exchange.
    last: (u32, u64),
    report: Report,
    queued: Notices,
    /// The notices in the last reply.
    unacknowledged: Notices,
}

impl Hub {
    /// An owner that has not reported yet needs no notice, since it will read everything.
    pub(super) fn post(&mut self, map: &OwnerMap, from: OwnerId, notice: Notice) {
        for (owner, member) in self.members.iter_mut().filter(|(owner, _)| **owner != from) {
            if !matches!(notice, Notice::Slot(slot) if map.of_slot(slot) != *owner) {
                member.queued.insert(notice);
            }
        }
    }

    pub(super) fn has_notices_for(&self, owner: OwnerId) -> bool {
        self.members.get(&owner).is_some_and(|member| !member.queued.is_empty())
    }
}

pub(super) async fn measure_space(weak: Weak<Core>) {
    loop {
        env::ticks::tick(MEASURE_PERIOD).await;
        let Some(this) = weak.upgrade().map(Frontend) else { return };
        this.peers().measure(false).await;
    }
}

impl Peers<'_> {
    /// Reads the drives' free space, `always` or if it may lack writes.
    async fn measure(self, always: bool) {
        let (spent, measured) = {
            let hub = self.state.hub.lock();
            (hub.grantor.spent, hub.grantor.measured)
        };
        if always || spent > measured {
            self.core.stripes.look_at_usage().await;
            let mut hub = self.state.hub.lock();
            hub.grantor.measured = hub.grantor.measured.max(spent);
        }
    }

    /// At the first owner: what the others had reserved when they last reported.
    pub(crate) fn reserved_by_others(self, resource: Resource) -> u64 {
        self.state.hub.lock().grantor.reserved(resource, Some(OwnerId::FIRST))
    }

    pub(super) async fn answer_news(self, news: News) -> Result<NewsReply, FsError> {
        let (from, number, demand) = (news.from, (news.epoch, news.sequence), news.demand);
        // Before the holdings shrink by this usage.
        self.core.quotas().enter_changes(&news.quotas).await;
        self.enter_news(news)?;
        if demand.is_some_and(|demand| demand.is_repeated && demand.resource == Resource::Space) {
            self.measure(true).await;
        }
        let mut hub = self.state.hub.lock();
        let member = hub.members.get_mut(&from).filter(|it| it.last == number).ok_or(FsError::Delay)?;
        let notices = std::mem::take(&mut member.queued);
        member.unacknowledged.clone_from(&notices);
        let reports = hub.members.iter().filter(|(owner, _)| notices.contains(&Notice::Report(**owner)));
        let reports = reports.map(|(owner, member)| (*owner, member.report.clone())).collect();
        // The supply is read under the lock, so that it has the usage of all holdings that have shrunk.
        let grant = hub.grantor.grant((from, self.core.owners().map().count()), demand, |it| self.supply(it));
        drop(hub);
        let state = (from != OwnerId::FIRST).then(|| self.export_state(&notices));
        Ok(NewsReply { notices, reports, state, grant })
    }

    fn enter_news(self, news: News) -> Result<(), FsError> {
        let News {
            from,
            epoch,
            sequence,
            acknowledged,
            mut notices,
            report,
            holdings,
            is_replaying,
            quotas,
            ..
        } = news;
        let (map, mut hub) = (self.core.owners().map(), self.state.hub.lock());
        let last = hub.members.get(&from).map(|member| member.last);
        if last >= Some((epoch, sequence)) {
            // It was overtaken by a later exchange, or by a successor.
            return Err(FsError::Delay);
        }
        let is_new = last.is_none_or(|(known, _)| known != epoch);
        let member = hub.members.entry(from).or_default();
        let sent = std::mem::take(&mut member.unacknowledged);
        if is_new {
            let others = map.owners().map(|(owner, _)| owner).filter(|owner| *owner != from);
            member.queued = others.map(Notice::Report).chain([Notice::Missed]).collect();
            member.queued.extend((from != OwnerId::FIRST).then_some(Notice::Everything));
        } else if last != Some((epoch, acknowledged)) {
            member.queued.extend(sent);
        }
        if is_new || member.report != report {
            notices.insert(Notice::Report(from));
        }
        (member.last, member.report) = ((epoch, sequence), report);
        if is_new && is_replaying && from != OwnerId::FIRST {
            // Its predecessor may have changed any slot without reporting it.
            notices.insert(Notice::Missed);
            self.core.quotas().reload_all();
        }
        notices.into_iter().for_each(|notice| hub.post(map, from, notice));
        let statement = Statement { holdings, is_replaying, has_gap: is_new || quotas.has_lost_reply() };
        hub.grantor.enter(from, statement, self.core.quotas().are_exact());
        Ok(())
    }

    fn supply(self, resource: Resource) -> Supply {
        let (stripes, options) = (&self.core.stripes, &self.core.options);
        let dirty_max = options.dirty_bytes_max.max(options.peer_dirty_bytes_max);
        let of_quota = |key, at: usize, replay_max| {
            let (left, is_exact) = self.core.quotas().left_in(key);
            Supply { left: left[at], is_exact, replay_max }
        };
        match resource {
            Resource::Space => {
                let left = stripes.usage().room;
                Supply { left, is_exact: true, replay_max: stripes.stored_bytes(dirty_max.min(left)) }
            }
            Resource::Bytes(key) => of_quota(key, 0, dirty_max),
            Resource::Files(key) => of_quota(key, 1, 0),
        }
    }
}
