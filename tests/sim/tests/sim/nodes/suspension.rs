//! Idle sessions among many owners: their links fall silent, and neither they nor other clients lose by it.

use super::site::{CLIENT, Site};
use super::workload::start_heads;
use crate::heads::requests::{NONE, of, open};
use crate::replay;
use client::{ClientOptions, VfsClient};
use env::SeededRandom;
use std::sync::Arc;
use std::time::Duration;
use types::{FileId, FsError};
use vfs::{ClientId, EndClient, FsResult, Vfs};

/// The fewest with which links are suspended.
const OWNERS: u32 = 9;
const IDLE_TIME: Duration = Duration::from_secs(60);
/// Half of the time for which a new owner would wait for the session of [`start_heads`].
const FAIL_OVER_MAX: Duration = Duration::from_secs(30);
/// The session of the mount.
const MOUNT: u128 = 7;

fn segments(site: &mut Site) -> u64 {
    site.segments_within(Duration::from_secs(5))[&u64::from(CLIENT)]
}

/// Tries to lock the file "file", and closes it again.
async fn try_lock(vfs: &VfsClient, client: u128, dir: FileId) -> FsResult<()> {
    let file = open(vfs, client, dir, "file", NONE).await.unwrap();
    let locked = file.lock(vfs).await;
    file.unlock(vfs).await;
    file.close(vfs).await.unwrap();
    locked
}

/// Replaces a group's owner, and has a new session try a lock at the successor.
fn fail_over(site: &mut Site, dirs: &[FileId], group: usize) -> FsResult<()> {
    let (address, dir, session, begun) = (site.address(), dirs[group], 100 + group as u128, replay::now());
    site.end_tenure(group);
    let locked = site.run(async move {
        let vfs = VfsClient::for_heads(address, ClientOptions::new(session));
        let locked = try_lock(&vfs, session << 16, dir).await;
        // The owners also end a session that just goes.
        let _ = vfs.end_client(&of(session), EndClient { client: ClientId(session) }).await;
        locked
    });
    assert!(replay::now() < begun + FAIL_OVER_MAX, "group {group} has waited for a suspended session");
    site.wait_for_all_owners();
    locked
}

fn simulate(seed: u64) {
    let mut site = Site::of_owners(OWNERS, &SeededRandom::new(seed));
    let ((heads, dirs), address) = (start_heads(&mut site), site.address());
    let (vfs, locked) = (heads.clone(), dirs[1]);
    let mount = site.run(async move {
        open(&*vfs, 2, locked, "file", NONE).await.unwrap().lock(&*vfs).await.unwrap();
        let mount = VfsClient::connect(address, ClientOptions::new(MOUNT)).await.unwrap();
        mount.listen(|_| async {});
        Arc::new(mount)
    });
    let connected = segments(&mut site);
    // The first owner goes first: its successor must report the later changes.
    for (group, expected) in [(0, Ok(())), (1, Err(FsError::LockConflict)), (2, Ok(()))] {
        let (heads, mount, dir) = (heads.clone(), mount.clone(), dirs[2]);
        site.run(async move {
            assert_eq!([try_lock(&heads, 2, dir).await, try_lock(&mount, MOUNT, dir).await], [Ok(()); 2]);
            tokio::time::sleep(IDLE_TIME).await;
            assert!(heads.missing_owners().is_empty() && mount.missing_owners().is_empty());
        });
        let idle = segments(&mut site);
        assert!(2 * idle < connected, "{idle} segments when idle, and {connected} before");
        assert_eq!(fail_over(&mut site, &dirs, group), expected);
    }
    // Sessions that die while they are suspended are ended by all owners.
    site.run(async move {
        heads.abandon();
        mount.abandon();
    });
    site.wait(2 * IDLE_TIME);
    assert_eq!(fail_over(&mut site, &dirs, 3), Ok(()));
}

#[test]
#[ignore = "run by the long run node-seeds"]
fn idle_links_fall_silent_and_follow_their_owners() {
    replay::check(0..4, simulate);
}
