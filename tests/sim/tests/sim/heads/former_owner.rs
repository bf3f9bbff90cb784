//! What an owner keeps after its tenure.

use crate::heads::requests::*;
use env::{SeededRandom, SystemClock};
use frontend::{Frontend, Options};
use sim::parts::{Life, MemoryShards, MemoryStripes};
use sim::weather::Weather;
use std::sync::Arc;
use std::time::Duration;
use types::FileId;
use vfs::{Unlink, Vfs, WriteOffset};

/// The frontend holds its node's drives open, so their replacements could not be formatted.
#[tokio::test]
async fn background_work_that_gets_no_answer_does_not_keep_the_frontend() {
    let clock = Arc::new(SystemClock::new());
    let held = Arc::downgrade(&clock);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let tenure = runtime.spawn(async move {
        let (random, drives) = (SeededRandom::new(1), Life::default());
        let shards = MemoryShards::new(1, &Weather::default()).unwrap();
        let shards = shards.open(&Life::default(), 1, clock.clone(), &random).await.unwrap();
        let stripes = MemoryStripes::new(1 << 20).in_life(&drives);
        let files = Frontend::start(shards, stripes, Options::default(), clock, &random).await.unwrap();
        let dir = FileId::root(files.make_filesystem("default", &random).await.unwrap());
        let file = open(&files, 1, dir, "garbage", NONE).await.unwrap();
        file.write(&files, WriteOffset::At(0), &"x".repeat(1 << 20)).await.unwrap();
        file.commit(&files).await;
        file.close(&files).await.unwrap();
        drives.end();
        files.unlink(&of(1), Unlink { dir, name: name("garbage") }).await.unwrap();
        // The second scan for garbage asks the silent drives to free the stripe.
        tokio::time::sleep(Duration::from_secs(5)).await;
    });
    tenure.await.unwrap();
    runtime.shutdown_background();
    eventually("the frontend is dropped", async || held.strong_count() == 0).await;
}
