//! A write that a client repeats after the failure of a server must not erase what another client has written.

use super::*;
use crate::local::nfs::delegations::{Lives, complete, introduced, reclaim};

async fn overwrite(other: &mut Client) -> Result<(), Status> {
    on_file(other, write(Stateid::ANONYMOUS, 0, b"next")).await.map(drop)
}

async fn repeat_and_let_the_other_write(client: &mut Client, opened: Stateid, other: &mut Client) {
    on_file(client, write(opened, 0, b"data")).await.unwrap();
    let overwriting = async { while overwrite(other).await == Err(Status::Delay) {} };
    tokio::time::timeout(Duration::from_secs(120), overwriting).await.unwrap();
    let Ok(Reply::Read(got)) = on_file(client, read(opened, 0, 9)).await else { panic!() };
    assert_eq!(&got.data[..], b"next");
}

#[tokio::test]
async fn other_writers_wait_until_the_layout_is_returned() {
    for access in [BOTH, BOTH_DELEGATED] {
        let site = Site::start(false).await;
        let (mut client, mut other) = (site.client("a").await, site.client("b").await);
        let opened = open(&mut client, access, 0).await.unwrap();
        let granted = get(&mut client, opened.stateid, IOMODE_RW).await.unwrap();
        assert!(site.write(&granted.handle).await.is_some());
        assert_eq!(overwrite(&mut other).await, Err(Status::Delay));
        if let OpenDelegation::Write(WriteDelegation { stateid, .. }) = opened.delegation {
            while !matches!(client.next_call().await, CbArgs::Recall(_)) {}
            on_file(&mut client, Args::Delegreturn(DelegreturnArgs { stateid })).await.unwrap();
        }
        let CbArgs::Layoutrecall(recall) = client.next_call().await else { panic!() };
        assert_eq!(site.write(&granted.handle).await, None);
        assert_eq!(overwrite(&mut other).await, Err(Status::Delay));
        assert_eq!(get(&mut client, opened.stateid, IOMODE_RW).await, Err(Status::LayoutUnavailable));
        let Recalled::File(RecalledFile { stateid, .. }) = recall.recalled;
        on_file(&mut client, layoutreturn(&Granted { stateid, ..granted }, None)).await.unwrap();
        repeat_and_let_the_other_write(&mut client, opened.stateid, &mut other).await;
    }
}

#[tokio::test]
async fn other_writers_wait_for_the_repetition_after_a_data_server_has_failed() {
    let site = Site::start(false).await;
    let ((mut client, opened, granted), mut other) = (writer(&site).await, site.client("b").await);
    on_file(&mut client, layoutreturn(&granted, Some(Status::NxIo))).await.unwrap();
    assert_eq!(overwrite(&mut other).await, Err(Status::Delay));
    repeat_and_let_the_other_write(&mut client, opened, &mut other).await;
}

#[tokio::test]
async fn other_writers_wait_for_the_repetition_after_the_metadata_server_has_restarted() {
    let (runs, servers) = (Lives::new(), Arc::new(Servers::default()));
    let listed: Arc<dyn DataServers> = servers.clone();
    let of = |instance| NfsConfig { data_servers: Some(listed.clone()), ..config(instance) };
    let (_, running) = runs.begin_with("boot", of(1)).await;
    let both = [0, 1].map(|generation| DataServer { address: running.address, generation });
    servers.up.lock().unwrap().extend(both);
    let mut client = recent_linux(&running, "a").await;
    let opened = open(&mut client, BOTH, 0).await.unwrap().stateid;
    get(&mut client, opened, IOMODE_RW).await.unwrap();
    running.stop().await;
    runs.model.restart();

    let (_, running) = runs.begin_with("boot", of(2)).await;
    let mut client = introduced(&running, "a").await;
    let Ok(Reply::Open(opened)) = on_file(&mut client, reclaim(0)).await else { panic!() };
    assert!(client.run(vec![complete()]).await[0].is_ok());
    let mut other = callable(&running, "b").await;
    assert_eq!(overwrite(&mut other).await, Err(Status::Delay));
    repeat_and_let_the_other_write(&mut client, opened.stateid, &mut other).await;
}

#[tokio::test]
async fn only_the_sole_writer_gets_a_layout_for_writing_and_readers_do_not_wait() {
    let site = Site::start(false).await;
    let ((mut client, opened, granted), mut other) = (writer(&site).await, site.client("b").await);
    on_file(&mut other, read(Stateid::ANONYMOUS, 0, 9)).await.unwrap();
    assert!(site.write(&granted.handle).await.is_some());
    on_file(&mut client, close(opened)).await.unwrap();
    open(&mut other, BOTH, 0).await.unwrap();
    let opened = open(&mut client, BOTH, 0).await.unwrap().stateid;
    assert_eq!(get(&mut client, opened, IOMODE_RW).await, Err(Status::LayoutUnavailable));
    get(&mut client, opened, IOMODE_READ).await.unwrap();
}
