//! The busiest clients, users and paths of the last day, in memory.
//!
//! Each node keeps the requests that it has executed as an owner, by minute and by hour. A report sums the
//! nodes, drops the filesystems of other tenants, and only then ranks and looks up names.

use super::Front;
use super::peers::Question;
use super::usage_scope::Scope;
use admin::{BusiestReport, BusyEntry, ControlError};
use frontend::activity::{self, Activity, Actor, Traffic, UsedFile};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const SECONDS_DEFAULT: u32 = 300;
/// The length of a step and of all steps, for each of the two resolutions.
const RESOLUTIONS: [(i64, i64); 2] = [(60, 3600), (3600, 86_400)];
const LISTED: usize = 20;
const LOGINS_MAX: usize = 8;

/// For each resolution, the steps by their start.
#[derive(Default)]
pub(super) struct RecentActivity(Mutex<[BTreeMap<i64, Activity>; 2]>);

/// A node's part of a report.
#[derive(Serialize, Deserialize)]
pub(super) struct NodeActivity {
    actors: Vec<(Actor, Traffic)>,
    files: Vec<(UsedFile, Traffic)>,
}

impl RecentActivity {
    /// Takes over what the frontend has counted.
    pub(super) fn collect(&self, now: i64) {
        let mut all = self.0.lock();
        let new = activity::take();
        for (steps, (step, span)) in all.iter_mut().zip(RESOLUTIONS) {
            steps.retain(|start, _| {
                [now, env::steady::time(now)].iter().any(|time| (time - start).abs() < span + step)
            });
            steps.entry(now - now.rem_euclid(step)).or_default().merge(&new);
        }
    }

    pub(super) fn read(&self, since: i64, by_hour: bool, now: i64) -> NodeActivity {
        self.collect(now);
        let mut sum = Activity::default();
        self.0.lock()[usize::from(by_hour)]
            .range(since..)
            .filter(|(start, _)| !env::steady::is_future(**start, now))
            .for_each(|(_, step)| sum.merge(step));
        NodeActivity { actors: sum.actors.rows().collect(), files: sum.files.rows().collect() }
    }
}

#[derive(Default)]
struct Sum {
    traffic: Traffic,
    protocols: BTreeSet<String>,
    logins: BTreeSet<String>,
}

impl Sum {
    fn add(&mut self, actor: &Actor, traffic: Traffic) {
        self.traffic += traffic;
        self.protocols.insert(format!("{:?}", actor.origin.protocol).to_lowercase());
        self.logins.extend(actor.origin.user.as_deref().map(str::to_owned));
    }

    fn named(self, name: String) -> BusyEntry {
        let Traffic { operations, read_bytes, written_bytes } = self.traffic;
        let (protocols, logins) =
            (self.protocols.into_iter().collect(), self.logins.into_iter().take(LOGINS_MAX).collect());
        BusyEntry { name, protocols, logins, operations, read_bytes, written_bytes }
    }
}

fn ranked<K>(sums: BTreeMap<K, Sum>) -> Vec<(K, Sum)> {
    let mut rows: Vec<_> = sums.into_iter().collect();
    rows.sort_by_key(|(_, sum)| Reverse(sum.traffic.weight()));
    rows.truncate(LISTED);
    rows
}

pub(super) async fn report(front: &Front, seconds: Option<u32>) -> Result<BusiestReport, ControlError> {
    let (state, scope) = (&front.state, Scope::of_request()?);
    let (now, seconds) = (state.now(), i64::from(seconds.unwrap_or(SECONDS_DEFAULT)));
    let by_hour = seconds > RESOLUTIONS[0].1;
    let (step, span) = RESOLUTIONS[usize::from(by_hour)];
    let since = (now - seconds.min(span)).div_euclid(step) * step;
    let (mut nodes, unreachable) =
        state.ask_others::<NodeActivity>(Question::Activity { since, by_hour }).await;
    nodes.push(state.activity.read(since, by_hour, now));

    // By id, each visible filesystem's tenant and name.
    let mut visible = BTreeMap::<u32, (String, String)>::new();
    for it in front.daemon.filesystems().await?.filesystems {
        if let Some(name) = scope.name(&it.name) {
            visible.insert(it.id, (vfs::tenant::of(&it.name).to_owned(), name.to_owned()));
        }
    }
    let mut clients = BTreeMap::<String, Sum>::new();
    let mut users = BTreeMap::<(String, u32), Sum>::new();
    let mut files = BTreeMap::<(String, u32, u64), Sum>::new();
    for node in nodes {
        for (actor, traffic) in node.actors {
            let Some((tenant, _)) = visible.get(&actor.filesystem) else { continue };
            let address = actor.origin.address.map_or_else(|| "local".to_owned(), |ip| ip.to_string());
            clients.entry(address).or_default().add(&actor, traffic);
            users.entry((tenant.clone(), actor.uid)).or_default().add(&actor, traffic);
        }
        for (UsedFile { filesystem, file }, traffic) in node.files {
            let Some((_, name)) = visible.get(&filesystem) else { continue };
            files.entry((name.clone(), file.fs.0, file.ino.0)).or_default().traffic += traffic;
        }
    }
    let mut lookups = Vec::new();
    for (user, sum) in ranked(users) {
        lookups.push(name_user(front, &scope, user, sum));
    }
    let (users, paths) = (join_all(lookups).await, name_files(front, ranked(files)).await);
    let clients = ranked(clients).into_iter().map(|(address, sum)| sum.named(address)).collect();
    Ok(BusiestReport { since, clients, users, paths, unreachable })
}

async fn name_user(front: &Front, scope: &Scope, (tenant, uid): (String, u32), sum: Sum) -> BusyEntry {
    let name = front.names_of_users(&tenant, &[uid]).await.pop().flatten().unwrap_or_else(|| uid.to_string());
    sum.named(if scope.tenant().is_some() { name } else { vfs::tenant::qualified(&tenant, &name) })
}

/// Each file is given by its filesystem's name, the id of that or of a snapshot, and its inode.
async fn name_files(front: &Front, files: Vec<((String, u32, u64), Sum)>) -> Vec<BusyEntry> {
    let inodes: Vec<String> = files.iter().map(|((_, fs, inode), _)| format!("{fs}:{inode}")).collect();
    let paths = front.daemon.inode_paths(inodes.join(",")).await.map(|it| it.names).unwrap_or_default();
    let (mut paths, mut entries) = (paths.into_iter(), Vec::new());
    for ((filesystem, _, inode), sum) in files {
        let path = paths.next().flatten().unwrap_or_else(|| format!(" (inode {inode})"));
        entries.push(sum.named(format!("{filesystem}{path}")));
    }
    entries
}
