//! The recorded progress of a change in several commands matches the file after a crash.

use crate::frontend::rig::{Rig, asking, commit, file, read, write};
use sim::weather::{Mishap, Weather};
use std::collections::BTreeSet;
use types::{ByteRange, RequestId};
use vfs::*;

#[tokio::test(start_paused = true)]
async fn an_interrupted_punch_reports_where_it_stopped() {
    let ctx = asking(RequestId { client: 77, channel: 1, sequence: 1, step: 0 });
    let (again, mut reached) = (Ctx { again: true, ..ctx.clone() }, BTreeSet::new());
    for seed in 0..12 {
        let weather = Weather::delaying(seed, 3);
        let mut rig = Rig::in_weather(4096, &weather);
        let (real, top) = rig.start().await;
        let file = file(&real, top, "f").await;
        for extent in 0..400 {
            write(&real, file, extent * 20, b"x").await.unwrap();
        }
        commit(&real, file).await.unwrap();
        let punch = Allocate { file, open: None, range: ByteRange::new(0, 8000), how: AllocateHow::Punch };
        weather.set(Mishap::Command, 15);
        let _ = real.allocate(&ctx, punch.clone()).await;
        weather.set(Mishap::Command, 0);
        drop(real);

        let (real, _) = rig.start().await;
        let progress = real.query_progress(&again, QueryProgress { file }).await.map_or(0, |it| it.reached);
        let left = read(&real, file, 0, 8000).await.iter().position(|byte| *byte != 0);
        assert_eq!(progress, left.map_or(u64::MAX, |at| at as u64), "seed {seed}");
        assert_eq!(real.allocate(&again, punch).await.is_ok(), left.is_none());
        reached.insert(progress);
    }
    assert!(reached.len() > 2, "{reached:?}");
}
