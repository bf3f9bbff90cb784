//! Files of which nothing waits to be written back.

use crate::frontend::rig::{Rig, attr, close, commit, file, name, open, root, write};
use sim::weather::{Mishap, Weather};
use types::{Mode, SetAttr};
use vfs::*;

#[tokio::test(start_paused = true)]
async fn a_durable_file_whose_attributes_change_has_nothing_to_write_back() {
    let weather = Weather::default();
    let (real, top) = Rig::in_weather(4096, &weather).start().await;
    let one = file(&real, top, "one").await;
    let held = open(&real, one).await;
    write(&real, one, 0, b"data").await.unwrap();
    commit(&real, one).await.unwrap();
    let before = attr(&real, one).await.unwrap().change;
    let set = SetAttr { mode: Some(Mode(0o640)), ..SetAttr::default() };
    real.setattr(&root(), SetAttrOf { file: one, open: None, set, if_ctime: None }).await.unwrap();
    real.link(&root(), Link { file: one, dir: top, name: name("other") }).await.unwrap();
    assert!(attr(&real, one).await.unwrap().change >= before + 2);
    close(&real, held).await;
    weather.set(Mishap::Command, 100);
    real.write_back().flush_all().await.unwrap();
}
