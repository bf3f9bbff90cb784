//! The export of a subdirectory serves nothing outside it.

use crate::local::nfs::client::*;
use model::Model;
use nfs::{ExportTable, NfsConfig};
use nfs_wire::*;
use serve::Export;
use std::sync::Arc;
use std::time::{Duration, Instant};

fn with_team(instance: u64) -> NfsConfig {
    let team = Export { filesystem: "default/a/team".to_owned(), ..export("/team") };
    NfsConfig::new(ExportTable::new(vec![export("/default"), team]).unwrap(), instance)
}

async fn handle(client: &mut Client, path: &[&str]) -> Result<FileHandle, Status> {
    let mut ops = vec![Args::Putrootfh(())];
    ops.extend(path.iter().map(|name| lookup(name)));
    ops.push(Args::Getfh(()));
    let Reply::Getfh(found) = client.run(ops).await.pop().unwrap()? else { panic!("not a handle") };
    Ok(found.object)
}

async fn stat(client: &mut Client, handle: &FileHandle) -> Result<(), Status> {
    client.on(handle, getattr(&[attr::CHANGE])).await.map(drop)
}

async fn make_tree(client: &mut Client) {
    for (path, name) in [(&[][..], "a"), (&[], "private"), (&["a"], "team"), (&["a", "team"], "sub")] {
        client.at(path, vec![mkdir(name)]).await.unwrap();
    }
    client.at(&["a", "team"], vec![Args::Open(open_args("inside", "o", 3, 0))]).await.unwrap();
    client.at(&["private"], vec![Args::Open(open_args("secret", "o", 3, 0))]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn handles_from_outside_are_refused_and_those_inside_survive_a_restart() {
    let files = Arc::new(Model::new());
    let running = start(&files, with_team(1)).await;
    let mut client = Client::new(running.address, "a").await;
    assert_eq!(handle(&mut client, &["team"]).await, Err(Status::NoEnt));
    make_tree(&mut client).await;
    let inside = handle(&mut client, &["team", "inside"]).await.unwrap();
    assert_eq!(stat(&mut client, &inside).await, Ok(()));

    for path in [&["default", "private", "secret"][..], &["default", "private"], &["default"]] {
        let outside = handle(&mut client, path).await.unwrap().0;
        let unsigned = [&outside[..4], &inside.0[4..8], &outside[8..]].concat();
        let signed = [&inside.0[..8], &outside[8..], &inside.0[20..]].concat();
        for relabelled in [unsigned, signed] {
            assert_eq!(
                stat(&mut client, &xdr::Opaque(relabelled.into())).await,
                Err(Status::Stale),
                "{path:?}"
            );
        }
    }
    let root = handle(&mut client, &["team"]).await.unwrap();
    let above = client.run(vec![putfh(&root), Args::Lookupp(()), Args::Getfh(())]).await.pop().unwrap();
    let Ok(Reply::Getfh(above)) = above else { panic!("{above:?}") };
    assert_eq!(Ok(above.object), handle(&mut client, &[]).await);

    running.stop().await;
    let running = start(&files, with_team(2)).await;
    let mut client = Client::new(running.address, "b").await;
    assert_eq!(stat(&mut client, &inside).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_is_moved_out_leads_nowhere() {
    let running = start(&Arc::new(Model::new()), with_team(1)).await;
    let mut client = Client::new(running.address, "a").await;
    make_tree(&mut client).await;
    let sub = handle(&mut client, &["team", "sub"]).await.unwrap();
    assert!(client.on(&sub, Args::Lookupp(())).await.is_ok());

    let mut ops = walk(&["a", "team"]);
    ops.push(Args::Savefh(()));
    ops.extend(walk(&["private"]));
    ops.push(Args::Rename(RenameArgs { old: component("sub"), new: component("sub") }));
    client.run(ops).await.pop().unwrap().unwrap();

    assert_eq!(client.on(&sub, Args::Lookupp(())).await.map(drop), Err(Status::Stale));
    let moved = Instant::now();
    while stat(&mut client, &sub).await != Err(Status::Stale) {
        assert!(moved.elapsed() < Duration::from_secs(30), "the directory is still served");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
