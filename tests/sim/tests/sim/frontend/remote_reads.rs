//! Counts the round trips to other owners' shards before the reply to a request.

use crate::frontend::rig::{Rig, attr, file, name, root, unlink};
use sim::weather::Weather;
use std::time::Duration;
use vfs::{Rename, RenameHow, Vfs};

#[tokio::test(start_paused = true)]
async fn changes_of_names_read_little_from_other_owners() {
    let mut rig = Rig::for_owners(0, 4096, &Weather::default());
    let tenure = rig.start_owners(3).await;
    let (places, mut counts) = (tenure.file_of_each().await, Vec::new());
    // Within one owner; to a second; from there to a third; over that file; and within a directory of another owner.
    for (from, old, to, new) in
        [(0, "f", 0, "g"), (0, "g", 1, "g"), (1, "g", 2, "g"), (1, "f", 2, "g"), (2, "g", 2, "h")]
    {
        tokio::time::sleep(Duration::from_millis(1100)).await;
        let (from_dir, to_dir, before) = (places[from].0, places[to].0, rig.shards.far_calls());
        let request =
            Rename { from_dir, from_name: name(old), to_dir, to_name: name(new), how: RenameHow::Replace };
        tenure.vfs.rename(&root(), request).await.unwrap();
        counts.push(rig.shards.far_calls() - before);
    }
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let before = rig.shards.far_calls();
    unlink(&tenure.vfs, places[2].0, "h").await.unwrap();
    counts.push(rig.shards.far_calls() - before);
    println!("{counts:?}");
    assert!(counts.iter().zip([0, 9, 11, 13, 1, 4]).all(|(count, most)| *count <= most), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn the_attributes_of_a_split_directory_take_two_reads_of_each_shard() {
    let mut rig = Rig::for_owners(0, 4096, &Weather::default());
    rig.options.split_entries = 40;
    let tenure = rig.start_owners(3).await;
    let dir = tenure.file_of_each().await[0].0;
    for number in 0..50 {
        file(&tenure.vfs, dir, &format!("f{number}")).await;
    }
    let before = rig.shards.far_calls();
    attr(&tenure.vfs, dir).await.unwrap();
    let count = rig.shards.far_calls() - before;
    println!("{count}");
    assert!((1..=22).contains(&count), "{count}");
}
