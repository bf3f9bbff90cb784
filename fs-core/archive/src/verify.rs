//! Reads archived snapshots whole and checks them, without a restore. Only the verdicts outlive the process.
//!
//! Each blob is authenticated when it is opened. Beyond that, every name must lead to an inode, and every block must
//! match its digest. What a snapshot shares with the last intact one before it is not read again.

use crate::damage::{self, Verdict};
use crate::format::{Attribute, Block, Entry, INODE_PAGE_BITS, Item, List, Node, Page, Table, page_at};
use crate::packs::{Fetch, PackReader};
use crate::record::{Archive, Place};
use crate::repository::Repository;
use crate::{ArchiveError, Result};
use env::SpawnIn;
use frontend::Frontend;
use futures_util::StreamExt;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::task::JoinSet;
use types::InodeId;

/// Verifications that run at a time, and that are remembered.
const RUNNING_MAX: usize = 2;
const REMEMBERED_MAX: usize = 16;
const READS_AT_ONCE: usize = 16;
/// Different findings that are kept for one snapshot.
const FINDINGS_MAX: usize = 10;

/// A verification and its progress.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Verification {
    /// Its number.
    pub id: u32,
    /// The archive.
    pub locator: String,
    /// The number of snapshots to check.
    pub total: usize,
    /// The name of each snapshot that is done, and the first findings in it. It is intact if there are none.
    pub checked: Vec<(String, Vec<String>)>,
    /// The bytes of packs that it has read.
    pub bytes: u64,
    /// How it has ended. Damage is no error.
    pub result: Option<Result<(), String>>,
}

type Shared = Arc<Mutex<Verification>>;

/// The verifications of an owner, the oldest first. They end when this is dropped.
#[derive(Default)]
pub(crate) struct Verifications(Mutex<(VecDeque<Shared>, JoinSet<()>)>);

/// An upload to check, and its name for the report.
pub(crate) type Wanted = (u64, String);

impl Verifications {
    pub(crate) fn start(
        &self,
        files: Arc<Frontend>,
        place: Place,
        repository: Repository,
        wanted: Vec<Wanted>,
    ) -> Result<Verification> {
        let (all, tasks) = &mut *self.0.lock();
        while tasks.try_join_next().is_some() {}
        if all.iter().filter(|it| it.lock().result.is_none()).count() >= RUNNING_MAX {
            return Err(ArchiveError::Conflict(
                "two verifications are running: wait for one to end".to_owned(),
            ));
        }
        if all.len() >= REMEMBERED_MAX {
            all.remove(all.iter().position(|it| it.lock().result.is_some()).unwrap_or(0));
        }
        // A client that polls across a restart must not find another verification under its number.
        let [a, b, c, d, ..] = *crypto::Key::generate().as_bytes();
        let id = u32::from_le_bytes([a, b, c, d]);
        let report =
            Verification { id, locator: place.locator()?, total: wanted.len(), ..Verification::default() };
        let verifier = Verifier {
            files,
            place,
            packs: PackReader::new(&repository),
            report: Arc::new(Mutex::new(report.clone())),
        };
        all.push_back(verifier.report.clone());
        tasks.spawn_boxed(async move {
            let result = verifier.run(wanted).await.map_err(|error| error.to_string());
            verifier.report.lock().result = Some(result);
        });
        Ok(report)
    }

    pub(crate) fn all(&self) -> Vec<Verification> {
        self.0.lock().0.iter().map(|it| it.lock().clone()).collect()
    }
}

/// Verifies all snapshots of one of this cluster's archives, and records any damage. That is no error.
pub(crate) async fn all(files: Arc<Frontend>, archive: &Archive, repository: &Repository) -> Result<()> {
    let (place, packs) = (archive.place.clone(), PackReader::new(repository));
    Verifier { files, place, packs, report: Shared::default() }.run(archive.uploads()).await
}

struct Verifier {
    files: Arc<Frontend>,
    place: Place,
    packs: PackReader,
    report: Shared,
}

/// What is known of one snapshot.
#[derive(Default)]
struct Findings {
    damage: Vec<String>,
    /// For each page of inodes, a bit for those that exist and for those that have a name.
    inodes: BTreeMap<u64, (u64, u64)>,
}

impl Findings {
    /// Notes damage, and passes other errors on.
    fn note<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(ArchiveError::Damaged(why)) => {
                if self.damage.len() < FINDINGS_MAX && !self.damage.contains(&why) {
                    self.damage.push(why);
                }
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn mark(&mut self, ino: u64, exists: bool) {
        let (existing, named) = self.inodes.entry(ino >> INODE_PAGE_BITS).or_default();
        *if exists { existing } else { named } |= 1 << (ino % (1 << INODE_PAGE_BITS));
    }
}

impl Verifier {
    async fn run(&self, wanted: Vec<Wanted>) -> Result<()> {
        let (mut intact, mut passed) = (Table::default(), Vec::new());
        for (upload, name) in wanted {
            let mut findings = Findings::default();
            let result = self.snapshot(upload, &mut intact, &mut findings).await;
            if findings.damage.is_empty() {
                result.clone()?;
                passed.push(upload);
                damage::remember(&self.files, &self.place, upload, Verdict::Intact).await?;
            } else if let Err(error) =
                damage::remember(&self.files, &self.place, upload, Verdict::Damaged(&passed)).await
            {
                findings.damage.push(format!("the damage is not recorded, so uploads may reuse it: {error}"));
            }
            self.report.lock().checked.push((name, findings.damage));
            // Damage counts even if the store has failed afterwards.
            result?;
        }
        Ok(())
    }

    /// Checks one snapshot, whose table replaces `intact` if it has no damage.
    async fn snapshot(&self, upload: u64, intact: &mut Table, findings: &mut Findings) -> Result<()> {
        let summary = findings.note(self.packs.repository.summary(upload).await)?;
        if let Some(table) = findings.note(self.packs.repository.table(upload).await)? {
            self.table(&table, intact, findings).await?;
            if findings.damage.is_empty() {
                *intact = table;
            }
        }
        // Pruning deletes the summary first.
        if !findings.damage.is_empty() && summary.is_some() && !self.packs.repository.has(upload).await? {
            findings.damage = vec!["it was deleted during the verification".to_owned()];
        }
        Ok(())
    }

    async fn read<T: Item>(&self, page: &Page) -> Result<Vec<T>> {
        let items = self.packs.page(page, Fetch::Window).await?;
        self.report.lock().bytes += u64::from(page.blob.length);
        Ok(items)
    }

    async fn table(&self, table: &Table, intact: &Table, findings: &mut Findings) -> Result<()> {
        for ino in table.system.into_iter().chain([InodeId::ROOT.0]) {
            findings.mark(ino, false);
        }
        for page in &table.pages {
            let old = page_at(&intact.pages, page.key);
            if old.is_some_and(|old| old == page) {
                // Its names were checked with the earlier snapshot, and its inodes count as present.
                findings.inodes.entry(page.key).or_default().0 = u64::MAX;
                continue;
            }
            let Some(nodes) = findings.note(self.read::<Node>(page).await)? else { continue };
            let earlier: Vec<Node> = match old {
                Some(old) => findings.note(self.read(old).await)?.unwrap_or_default(),
                None => Vec::new(),
            };
            let mut blocks = Vec::new();
            for node in &nodes {
                findings.mark(node.stamp.ino, true);
                let old = earlier.iter().find(|old| old.stamp.ino == node.stamp.ino);
                self.node(node, old, &mut blocks, findings).await?;
            }
            self.blocks(blocks, findings).await?;
        }
        if findings.damage.is_empty()
            && findings.inodes.values().any(|(existing, named)| named & !existing != 0)
        {
            findings.damage.push("an inode is missing".to_owned());
        }
        Ok(())
    }

    /// Adds the blocks that the node itself lists to `small`, so that many small files are read at a time.
    async fn node(
        &self,
        node: &Node,
        old: Option<&Node>,
        small: &mut Vec<Block>,
        findings: &mut Findings,
    ) -> Result<()> {
        for (page, _) in changed(&node.attributes, old.map(|old| &old.attributes)) {
            findings.note(self.read::<Attribute>(page).await)?;
        }
        node.streams.iter().chain(&node.entries.rest).for_each(|entry| findings.mark(entry.ino, false));
        for (page, _) in changed(&node.entries, old.map(|old| &old.entries)) {
            for entry in findings.note(self.read::<Entry>(page).await)?.unwrap_or_default() {
                findings.mark(entry.ino, false);
            }
        }
        let is_new = |block: &&Block| old.is_none_or(|old| !old.blocks.rest.contains(block));
        small.extend(node.blocks.rest.iter().filter(is_new));
        for (page, earlier) in changed(&node.blocks, old.map(|old| &old.blocks)) {
            let mut blocks: Vec<Block> = findings.note(self.read(page).await)?.unwrap_or_default();
            if let Some(earlier) = earlier {
                let earlier: Vec<Block> = findings.note(self.read(earlier).await)?.unwrap_or_default();
                blocks.retain(|block| !earlier.contains(block));
            }
            self.blocks(blocks, findings).await?;
        }
        Ok(())
    }

    async fn blocks(&self, blocks: Vec<Block>, findings: &mut Findings) -> Result<()> {
        let reads: Vec<_> = blocks.into_iter().map(|block| self.block(block)).collect();
        let mut reads = futures_util::stream::iter(reads).buffered(READS_AT_ONCE);
        while let Some(result) = reads.next().await {
            findings.note(result)?;
        }
        Ok(())
    }

    async fn block(&self, block: Block) -> Result<()> {
        self.packs.block(block, Fetch::Window).await?;
        self.report.lock().bytes += u64::from(block.blob.length);
        Ok(())
    }
}

/// The pages of a list that `old` lacks, each with the page that `old` has in its place.
fn changed<'a, T>(list: &'a List<T>, old: Option<&'a List<T>>) -> Vec<(&'a Page, Option<&'a Page>)> {
    let both = list.pages.iter().map(|page| (page, old.and_then(|old| page_at(&old.pages, page.key))));
    both.filter(|(page, earlier)| Some(*page) != *earlier).collect()
}
