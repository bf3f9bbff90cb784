//! The gate before every free: only the state machine's refusal lets a writer free its stripes at once.

use crate::frontend::puts::put;
use crate::frontend::rig::{Rig, commit, file, name, read, refused, root, write};
use bytes::Bytes;
use map::{Machine, MapError, OrderedMapMut};
use namespace::{Action, Command, Namespace};
use sim::parts::MemoryShards;
use sim::weather::Weather;
use std::sync::Arc;
use std::time::Duration;
use types::FsError;
use vfs::{Lookup, PutIf, Vfs};

const STRIPE: usize = 64 << 10;
/// Covers the grace period, and several checks of suspects.
const SETTLED: Duration = Duration::from_secs(10);

type ReplyMaker = fn(&mut dyn OrderedMapMut, &Bytes) -> Result<Bytes, MapError>;

/// The namespace, which executes commits and puts, but gives them another reply.
struct WrongReplies(ReplyMaker);

impl Machine for WrongReplies {
    fn apply(&self, map: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError> {
        let reply = Namespace.apply(map, command)?;
        match Command::decode(command).map(|command| command.action) {
            Some(Action::Commit { .. } | Action::Put(_)) => (self.0)(map, command),
            _ => Ok(reply),
        }
    }

    fn is_counted(&self, key: &[u8]) -> bool {
        Namespace.is_counted(key)
    }

    fn is_shared(&self, key: &[u8]) -> bool {
        Namespace.is_shared(key)
    }

    fn required_version(&self, command: &Bytes) -> Result<u32, String> {
        Namespace.required_version(command)
    }

    fn newest_version(&self) -> u32 {
        Namespace.newest_version()
    }
}

fn rig_with(replies: ReplyMaker) -> Rig {
    let mut rig = Rig::new(STRIPE);
    rig.shards = MemoryShards::running(Arc::new(WrongReplies(replies)), 1, &Weather::default()).unwrap();
    rig
}

fn undecodable(_: &mut dyn OrderedMapMut, _: &Bytes) -> Result<Bytes, MapError> {
    Ok(Bytes::from_static(&[0xff]))
}

#[tokio::test(start_paused = true)]
async fn a_put_with_an_undecodable_reply_keeps_its_stripes_only_if_it_was_applied() {
    let mut rig = rig_with(undecodable);
    let (real, top) = rig.start().await;
    let data = vec![7; 3 * STRIPE];
    refused(put(&real, top, &data, PutIf::Absent).await, FsError::Io);
    // The name exists, so the shard refuses this put.
    refused(put(&real, top, &data, PutIf::Absent).await, FsError::Io);
    assert_eq!(rig.stripes.count(), 6);
    tokio::time::sleep(SETTLED).await;
    assert_eq!(rig.stripes.count(), 3);
    let one = real.lookup(&root(), Lookup { dir: top, name: name("one") }).await.unwrap().attr.file;
    assert!(read(&real, one, 0, 1 << 20).await == data[..]);
    rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn a_write_back_with_an_undecodable_reply_keeps_its_stripes() {
    let mut rig = rig_with(undecodable);
    let (real, top) = rig.start().await;
    let (one, data) = (file(&real, top, "one").await, vec![7; 3 * STRIPE]);
    write(&real, one, 0, &data).await.unwrap();
    assert!(commit(&real, one).await.is_err());
    // The crash takes the dirty data, which would hide the loss.
    drop(real);
    let (real, _) = rig.start().await;
    tokio::time::sleep(SETTLED).await;
    assert!(read(&real, one, 0, 1 << 20).await == data[..]);
    rig.audit().await;
}

/// The planted bug: a commit is executed twice, and its reply is the refusal of the repetition.
#[cfg(debug_assertions)]
#[tokio::test(start_paused = true)]
async fn a_free_of_a_committed_stripe_is_found() {
    sim::frees::check_in_test();
    let mut rig = rig_with(|map, command| Namespace.apply(map, command));
    let (real, top) = rig.start().await;
    let one = file(&real, top, "one").await;
    write(&real, one, 0, &vec![7; 3 * STRIPE]).await.unwrap();
    assert!(commit(&real, one).await.is_err());
    assert!(frontend::sim::take_wrong_free());
    assert_eq!(rig.stripes.count(), 3);
}
