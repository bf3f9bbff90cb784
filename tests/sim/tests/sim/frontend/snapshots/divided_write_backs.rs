//! Write-backs that take several commands, so that a snapshot or a crash can fall between them.

use super::{STRIPE, take};
use crate::frontend::rig::{Real, Rig, attr, commit, file, read, root, write};
use frontend::DiffWindow;
use sim::weather::Weather;
use std::time::Duration;
use types::{FileId, Mode, SetAttr};
use vfs::{SetAttrOf, Vfs};

const BYTES: u32 = 32_000;

/// Returns the frontend, its root, and a durable file of ones.
async fn start_with_file(rig: &mut Rig) -> (Real, FileId, FileId) {
    let (real, top) = rig.start().await;
    let image = file(&real, top, "image").await;
    write(&real, image, 0, &[1; BYTES as usize]).await.unwrap();
    commit(&real, image).await.unwrap();
    (real, top, image)
}

/// Buffers `count` separate overwrites.
async fn scatter(real: &Real, image: FileId, count: u64) {
    for at in 0..count {
        write(real, image, at * 20, &[2; 10]).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn readers_see_no_change_when_the_data_are_written_back() {
    for seed in 0..6 {
        let mode = (seed % 2 == 1).then_some(Mode(0o600));
        let mut rig = Rig::in_weather(STRIPE, &Weather::delaying(seed, 100));
        let (real, top, image) = start_with_file(&mut rig).await;
        scatter(&real, image, 400).await;
        if mode.is_some() {
            tokio::time::sleep(Duration::from_millis(1)).await;
            let set = SetAttr { mode, ..SetAttr::default() };
            real.setattr(&root(), SetAttrOf { file: image, open: None, set, if_ctime: None }).await.unwrap();
        }
        let buffered = attr(&real, image).await.unwrap();
        let (committed, _) = tokio::join!(commit(&real, image), take(&real, top, "during"));
        committed.unwrap();
        let stored = attr(&real, image).await.unwrap();
        assert_eq!((stored.change, stored.content), (buffered.change, buffered.content), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_diff_has_what_a_write_back_has_stored_after_the_snapshot() {
    // The write-backs that a snapshot has divided: those that a crash has cut short, and those that have ended.
    let mut divided = [0, 0];
    for seed in 0..16 {
        let mut rig = Rig::in_weather(STRIPE, &Weather::delaying(seed, 100));
        let (real, top, image) = start_with_file(&mut rig).await;
        let overwrite = async {
            scatter(&real, image, u64::from(BYTES) / 20).await;
            commit(&real, image).await.unwrap();
            std::future::pending().await
        };
        let until_crash = async {
            let snapshot = take(&real, top, "during").await;
            tokio::time::sleep(Duration::from_millis(seed * seed)).await;
            snapshot
        };
        let snapshot = tokio::select! {
            biased;
            snapshot = until_crash => snapshot,
            never = overwrite => never,
        };
        drop(real);
        let (real, _) = rig.start().await;
        let old = read(&real, FileId { ino: image.ino, ..snapshot }, 0, BYTES).await;
        let new = read(&real, image, 0, BYTES).await;
        let diff = real.snapshots().diff_snapshots(top.fs, "during", None, &DiffWindow::ALL).await;
        assert_eq!(diff.unwrap().0.len(), usize::from(old != new), "seed {seed}");
        divided[usize::from(new[new.len() - 20] == 2)] += usize::from(old[0] == 2 && old != new);
    }
    assert!(!divided.contains(&0), "{divided:?}");
}
