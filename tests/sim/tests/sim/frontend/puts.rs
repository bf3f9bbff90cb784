//! Whole files that come in one command: what their bytes take, and what becomes of it when they are refused.

use crate::frontend::rig::{Rig, read};
use bytes::Bytes;
use sim::weather::Weather;
use std::time::Duration;
use types::limits::XATTR_VALUE_BYTES_MAX;
use types::{Cred, FileId, FsError, Mode, Name, Retention, StripeId};
use vfs::{Ctx, FsResult, List, Put, PutIf, PutSource, Vfs};

const STRIPE: usize = 64 << 10;

pub(super) async fn put(real: &dyn Vfs, top: FileId, data: &[u8], only: PutIf) -> FsResult<FileId> {
    let request = Put {
        dir: top,
        name: Name::new(b"one".to_vec()).unwrap(),
        source: PutSource::Content { data: Bytes::copy_from_slice(data), mode: Mode(0o644) },
        values: Vec::new(),
        only,
        keep: None,
        retention: Retention::default(),
    };
    real.put(&Ctx::new(Cred::root()), request).await.map(|reply| reply.attr.file)
}

#[tokio::test(start_paused = true)]
async fn what_a_refused_put_has_written_is_freed() {
    let mut rig = Rig::new(STRIPE);
    let (real, top) = rig.start().await;
    let data = vec![7; 3 * STRIPE];
    let one = put(&real, top, &data, PutIf::Absent).await.unwrap();
    assert_eq!(rig.stripes.count(), 3);
    assert_eq!(put(&real, top, &data[..STRIPE], PutIf::Absent).await, Err(FsError::Exists));
    assert_eq!(rig.stripes.count(), 3);
    assert!(read(&real, one, 0, 1 << 20).await == data[..]);
    rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn what_takes_more_stripes_than_a_command_brings_is_put_all_the_same() {
    let mut rig = Rig::new(STRIPE);
    let (real, top) = rig.start().await;
    rig.stripes.narrow(STRIPE / 8);
    let data: Vec<u8> = (0..5 * STRIPE).map(|i| (i / 7 % 251) as u8).collect();
    let one = put(&real, top, &data, PutIf::Any).await.unwrap();
    assert_eq!(rig.stripes.count(), 5 * 8);
    assert!(read(&real, one, 0, 1 << 20).await == data[..]);
    rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn a_rebuild_misses_no_stripe_that_is_on_its_way_into_the_map() {
    for seed in 0..10 {
        let weather = Weather::delaying(seed, 100);
        let mut rig = Rig::in_weather(STRIPE, &weather);
        let (real, top) = rig.start().await;
        weather.delay_up_to(Duration::from_millis(200));
        let rebuild = async {
            while rig.stripes.count() == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            real.write_back().stripes_landed().await.unwrap();
            real.live_stripes(top.fs, StripeId(0), 9).await.unwrap()
        };
        let data = vec![7; 2 * STRIPE];
        let (made, seen) = tokio::join!(put(&real, top, &data, PutIf::Any), rebuild);
        assert_eq!((made.err(), seen.len()), (None, 2), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_page_of_a_listing_with_large_attributes_fits_a_message() {
    let mut rig = Rig::new(STRIPE);
    let (real, top) = rig.start().await;
    let (ctx, tag) = (Ctx::new(Cred::root()), Name::new("tag").unwrap());
    let expected: Vec<(Name, Bytes)> = (10..50)
        .map(|number| (Name::new(number.to_string()).unwrap(), vec![number; XATTR_VALUE_BYTES_MAX].into()))
        .collect();
    for (name, value) in expected.clone() {
        let request = Put {
            dir: top,
            name,
            source: PutSource::Content { data: Bytes::new(), mode: Mode(0o644) },
            values: vec![(tag.clone(), value)],
            only: PutIf::Any,
            keep: None,
            retention: Retention::default(),
        };
        real.put(&ctx, request).await.unwrap();
    }
    let mut listed: Vec<(Name, Bytes)> = Vec::new();
    loop {
        let from = listed.last().map(|(name, _)| Bytes::copy_from_slice(name.as_bytes())).unwrap_or_default();
        let request = List { dir: top, from, past: true, limit: 1000, value: Some(tag.clone()) };
        let page = real.list(&ctx, request).await.unwrap();
        let bytes = page.entries.len() * XATTR_VALUE_BYTES_MAX;
        assert!(0 < bytes && bytes < rpc::wire::limits().meta_bytes as usize, "a page has {bytes} bytes");
        listed.extend(page.entries.into_iter().map(|entry| (entry.name, entry.value.unwrap().value)));
        if page.end {
            break;
        }
    }
    assert!(listed == expected);
}
