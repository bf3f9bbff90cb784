//! Stores a topology that is too large for one document: compressed, and if need be in further documents, its pages.
//!
//! There are two banks of pages. A writer fills the one that is not in use, and then switches the document `topology`
//! to it. First it claims that document by rewriting it with a random number, so that no earlier writer can switch any
//! more. It expects the pages at their versions from before its claim, so it cannot overwrite those of a later writer.

use super::DOCUMENT;
use crate::documents::{DOCUMENT_BYTES_MAX, DocumentError};
use crate::snapshot::{self, Snapshot};
use bytes::Bytes;
use crc_fast::crc32_iscsi;
use env::Random;
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::sync::Arc;
use types::Feature;

/// Begins a [`Head`]. No encoding of a topology begins so.
const HEAD: u8 = 0x80;
const PAGE_BYTES: usize = 240 << 10;
/// Both banks must fit into a message with all documents.
const PAGES_MAX: usize = 8;
const CONTENT_BYTES_MAX: usize = 32 << 20;
const ZSTD_LEVEL: i32 = 3;

#[derive(Serialize, Deserialize)]
struct Head {
    claim: u64,
    body: Body,
}

/// Where the compressed topology is.
#[derive(Serialize, Deserialize)]
enum Body {
    Inline(Bytes),
    Pages { bank: u8, count: u8, checksum: u32 },
}

impl Head {
    fn encode(&self) -> Bytes {
        [&[HEAD][..], &snapshot::encode(self)[..]].concat().into()
    }

    fn of(snapshot: &Snapshot) -> Option<Head> {
        snapshot::decode(snapshot.documents.get(DOCUMENT)?.content.strip_prefix(&[HEAD])?).ok()
    }
}

fn page_name(bank: u8, page: u8) -> String {
    format!("{DOCUMENT}-{bank}-{page}")
}

fn compress(content: &[u8]) -> Result<Bytes, DocumentError> {
    let compressed = zstd::bulk::compress(content, ZSTD_LEVEL).ok();
    let fitting =
        compressed.filter(|it| it.len() <= PAGES_MAX * PAGE_BYTES && content.len() <= CONTENT_BYTES_MAX);
    fitting.map(Bytes::from).ok_or(DocumentError::TooLarge(content.len()))
}

/// The encoded topology.
pub fn read(snapshot: &Snapshot) -> Result<Bytes, String> {
    let content = |name: &str| {
        let document = snapshot.documents.get(name);
        document.map(|it| it.content.clone()).ok_or_else(|| format!("the cluster's {name} is missing"))
    };
    let compressed = match Head::of(snapshot).map(|head| head.body) {
        None => return content(DOCUMENT),
        Some(Body::Inline(compressed)) => compressed,
        Some(Body::Pages { bank, count, checksum }) => {
            let mut joined = Vec::new();
            for page in 0..count {
                joined.extend_from_slice(&content(&page_name(bank, page))?);
            }
            if crc32_iscsi(&joined) != checksum {
                return Err("a page of the cluster's topology is damaged".to_owned());
            }
            Bytes::from(joined)
        }
    };
    let mut whole = Vec::new();
    zstd::stream::read::Decoder::with_buffer(&compressed[..])
        .and_then(|decoder| decoder.take(CONTENT_BYTES_MAX as u64).read_to_end(&mut whole))
        .map_err(|error| format!("the cluster's topology is damaged: {error}"))?;
    Ok(whole.into())
}

/// The documents that replace the topology of `snapshot` with `content`: any pages, and then [`DOCUMENT`].
pub fn documents(snapshot: &Snapshot, content: Bytes) -> Result<Vec<(String, Bytes)>, DocumentError> {
    if content.len() <= DOCUMENT_BYTES_MAX || !Feature::TopologyPages.is_in(snapshot.cluster_version()) {
        snapshot::check_size(&content)?;
        return Ok(vec![(DOCUMENT.to_owned(), content)]);
    }
    let (compressed, mut documents) = (compress(&content)?, Vec::new());
    let body = if compressed.len() <= PAGE_BYTES {
        Body::Inline(compressed)
    } else {
        let bank =
            u8::from(matches!(Head::of(snapshot), Some(Head { body: Body::Pages { bank: 0, .. }, .. })));
        for (page, bytes) in (0..).zip(compressed.chunks(PAGE_BYTES)) {
            documents.push((page_name(bank, page), compressed.slice_ref(bytes)));
        }
        Body::Pages { bank, count: documents.len() as u8, checksum: crc32_iscsi(&compressed) }
    };
    documents.push((DOCUMENT.to_owned(), Head { claim: 0, body }.encode()));
    Ok(documents)
}

/// Replaces the topology with `content` atomically, if [`DOCUMENT`] has the version `expected`. `put` is the
/// compare-and-set of one document, after which `current` has its outcome.
pub async fn replace<F: Future<Output = Result<(), DocumentError>>>(
    mut expected: u64,
    content: Bytes,
    random: &dyn Random,
    current: impl Fn() -> Arc<Snapshot>,
    put: impl Fn(String, u64, Bytes) -> F,
) -> Result<(), DocumentError> {
    let before = current();
    let documents = documents(&before, content)?;
    if documents.len() > 1 {
        if version(&before, DOCUMENT) != expected {
            return Err(DocumentError::Conflict);
        }
        let body = match Head::of(&before) {
            Some(head) => head.body,
            None => Body::Inline(compress(&read(&before).map_err(DocumentError::Unavailable)?)?),
        };
        let claim = random.next() | 1;
        put(DOCUMENT.to_owned(), expected, Head { claim, body }.encode()).await?;
        let claimed = current();
        if Head::of(&claimed).is_none_or(|head| head.claim != claim) {
            return Err(DocumentError::Conflict);
        }
        expected = version(&claimed, DOCUMENT);
    }
    for (name, content) in documents {
        let expected = if name == DOCUMENT { expected } else { version(&before, &name) };
        put(name, expected, content).await?;
    }
    Ok(())
}

fn version(snapshot: &Snapshot, name: &str) -> u64 {
    snapshot.documents.get(name).map_or(0, |document| document.version)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use env::SeededRandom;
    use std::cell::{Cell, RefCell};

    fn first(cluster_version: u32) -> Snapshot {
        let mut snapshot = Snapshot::default();
        snapshot.set(snapshot::VERSION_DOCUMENT, snapshot::encode(&cluster_version)).unwrap();
        snapshot.set(DOCUMENT, Bytes::from_static(b"first")).unwrap();
        snapshot
    }

    fn incompressible(seed: u64) -> Bytes {
        let mut bytes = vec![0; 300 << 10];
        SeededRandom::new(seed).fill(&mut bytes);
        bytes.into()
    }

    async fn delay(random: &SeededRandom) {
        for _ in 0..[0, 1, 3, 40][random.below(4) as usize] {
            tokio::task::yield_now().await;
        }
    }

    /// Whether the topology is readable after every step of three writers, and so after a crash at any step.
    async fn stays_whole(seed: u64, contents: &[Bytes; 3], ignores_page_versions: bool) -> bool {
        let (stored, is_whole, random) =
            (&RefCell::new(first(12)), &Cell::new(true), &SeededRandom::new(seed));
        let current = move || Arc::new(stored.borrow().clone());
        let put = move |name: String, expected: u64, content: Bytes| async move {
            delay(random).await;
            let is_blind = ignores_page_versions && name != DOCUMENT;
            let expected = if is_blind { version(&current(), &name) } else { expected };
            let result = stored.borrow_mut().put(&name, expected, content);
            if !read(&current()).is_ok_and(|now| now == b"first"[..] || contents.contains(&now)) {
                is_whole.set(false);
            }
            delay(random).await;
            result
        };
        let write = move |writer: usize| async move {
            loop {
                let expected = version(&current(), DOCUMENT);
                match replace(expected, contents[writer].clone(), random, current, put).await {
                    Err(DocumentError::Conflict) => delay(random).await,
                    done => return done.unwrap(),
                }
            }
        };
        tokio::join!(write(0), write(1), write(2));
        is_whole.get() && contents.contains(&read(&current()).unwrap())
    }

    #[tokio::test]
    async fn racing_writers_leave_a_whole_topology_at_every_step() {
        let contents = [1, 2, 3].map(incompressible);
        for seed in 0..20 {
            assert!(stays_whole(seed, &contents, false).await, "seed {seed}");
        }
    }

    #[tokio::test]
    async fn a_writer_that_ignores_the_versions_of_pages_is_found() {
        let contents = [1, 2, 3].map(incompressible);
        for seed in 0..200 {
            if !stays_whole(seed, &contents, true).await {
                return;
            }
        }
        panic!("no seed finds it");
    }

    #[test]
    fn the_head_is_frozen_and_needs_its_cluster_version() {
        let head = Head { claim: 5, body: Body::Pages { bank: 1, count: 2, checksum: 3 } };
        assert_eq!(head.encode(), b"\x80\x01\x05\x01\x01\x02\x03"[..]);
        assert_eq!(documents(&first(11), incompressible(1)), Err(DocumentError::TooLarge(300 << 10)));
        let names: Vec<_> =
            documents(&first(12), incompressible(1)).unwrap().into_iter().map(|it| it.0).collect();
        assert_eq!(names, ["topology-0-0", "topology-0-1", "topology"]);
    }
}
