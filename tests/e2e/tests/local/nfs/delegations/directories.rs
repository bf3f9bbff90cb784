//! Directories are delegated to who knows them as they are, and asked back before anybody changes them.

use super::*;

fn wish() -> Args {
    let at_once = Time { seconds: 0, nseconds: 0 };
    Args::GetDirDelegation(GetDirDelegationArgs {
        signal_deleg_avail: true,
        notification_types: Bitmap::of(&[2, 3]),
        child_attr_delay: at_once,
        dir_attr_delay: at_once,
        child_attributes: Bitmap::default(),
        dir_attributes: Bitmap::default(),
    })
}

async fn see(client: &mut Client, path: &[&str]) -> FileHandle {
    let outcome = client.at(path, vec![getattr(&[attr::CHANGE]), Args::Getfh(())]).await;
    let Ok(Reply::Getfh(found)) = outcome else { panic!("{outcome:?}") };
    found.object
}

async fn get(client: &mut Client, dir: &FileHandle) -> Option<Stateid> {
    match client.on(dir, wish()).await {
        Ok(Reply::GetDirDelegation(GetDirDelegationOk::Given(given))) => {
            assert_eq!(given.notification, Bitmap::default());
            Some(given.stateid)
        }
        Ok(Reply::GetDirDelegation(GetDirDelegationOk::Unavailable(false))) => None,
        other => panic!("{other:?}"),
    }
}

fn rename(from: &[&str], old: &str, to: &[&str]) -> Vec<Args> {
    let rename = Args::Rename(RenameArgs { old: component(old), new: component("moved") });
    [walk(from), vec![Args::Savefh(())], walk(to), vec![rename]].concat()
}

#[tokio::test]
async fn every_change_waits_for_the_holder_also_its_own() {
    let inside = |op| [walk(&["d"]), vec![op]].concat();
    let link = inside(Args::Link(LinkArgs { name: component("new") }));
    let changes = [
        (&["d"][..], inside(mkdir("new"))),
        (&["d"], inside(Args::Open(open_args("new", "o", READ, 0)))),
        (&["d"], inside(remove("e"))),
        (&["d"], inside(chmod(0o700))),
        (&["d"], [walk(&["f"]), vec![Args::Savefh(())], link].concat()),
        (&["d"], rename(&[], "f", &["d"])),
        (&["d"], rename(&["d"], "e", &[])),
        (&["d"], rename(&[], "d", &[])),
        (&["empty"], [walk(&[]), vec![remove("empty")]].concat()),
    ];
    for ((path, change), by) in changes.iter().flat_map(|change| [(change, 0), (change, 1)]) {
        let (_, running) = serve(config(1)).await;
        let mut both = [callable(&running, "a").await, Client::new(running.address, "b").await];
        both[1].at(&[], vec![mkdir("empty")]).await.unwrap();
        both[1].at(&[], vec![mkdir("d"), Args::Open(open_args("e", "o", READ, 0))]).await.unwrap();
        both[1].open("f", "o").await;
        let dir = see(&mut both[0], path).await;
        let held = get(&mut both[0], &dir).await.unwrap();

        assert_eq!(both[by].run(change.clone()).await.pop(), Some(Err(Status::Delay)), "{change:?}");
        recalls(both[0].next_call().await, held, &dir);
        both[0].on(&dir, give_back(held)).await.unwrap();
        assert!(both[by].run(change.clone()).await.iter().all(Result::is_ok), "{change:?}");
        running.stop().await;
    }
}

#[tokio::test]
async fn several_hold_one_while_its_files_are_changed() {
    let (_, running) = serve(config(1)).await;
    let mut writer = Client::new(running.address, "w").await;
    let (file, state) = writer.open("f", "o").await;
    let mut holders = [callable(&running, "a").await, callable(&running, "b").await];
    for holder in &mut holders {
        let dir = see(holder, &[]).await;
        let held = get(holder, &dir).await.unwrap();
        assert_eq!(get(holder, &dir).await, None, "it has one");
        assert_eq!(holder.on(&dir, read(held, 0, 1)).await, Err(Status::IsDir));
        assert_eq!(holder.on(&file, read(held, 0, 1)).await, Err(Status::BadStateId));
    }
    writer.on(&file, write(state, 0, b"new")).await.unwrap();
    running.stop().await;
}

#[tokio::test]
async fn none_is_given_to_who_may_have_older_names_or_cannot_be_called() {
    let (_, running) = serve(config(1)).await;
    let (mut a, mut deaf) = (callable(&running, "a").await, Client::new(running.address, "d").await);
    let dir = see(&mut deaf, &[]).await;
    assert_eq!(get(&mut deaf, &dir).await, None);
    assert_eq!(get(&mut a, &dir).await, None, "what it has of it is not known");
    see(&mut a, &[]).await;
    let (file, _) = deaf.open("f", "o").await;
    assert_eq!(get(&mut a, &dir).await, None, "it has not heard of f");
    deaf.at(&[], vec![mkdir("d"), mkdir("below")]).await.unwrap();
    let above = see(&mut a, &["d"]).await;
    assert_eq!(get(&mut a, &above).await, None, "it would trust what is below, too");

    assert_eq!(a.on(&file, wish()).await, Err(Status::NotDir));
    assert_eq!(a.run(vec![wish()]).await, [Err(Status::NoFileHandle)]);
    let of_pseudo = a.run(vec![Args::Putrootfh(()), wish()]).await;
    assert_eq!(of_pseudo[1], Ok(Reply::GetDirDelegation(GetDirDelegationOk::Unavailable(false))));
    running.stop().await;
}

#[tokio::test]
async fn who_keeps_it_loses_it() {
    let (_, running) = serve(NfsConfig { lease: Duration::from_secs(2), ..config(1) }).await;
    let mut a = callable(&running, "a").await;
    let dir = see(&mut a, &[]).await;
    let held = get(&mut a, &dir).await.unwrap();
    while let Err(status) = a.on(&dir, mkdir("d")).await {
        assert_eq!(status, Status::Delay);
    }
    assert_eq!(a.on(&dir, give_back(held)).await, Err(Status::DelegRevoked));
    running.stop().await;
}

#[tokio::test]
async fn after_a_restart_holders_hear_of_it_and_changes_wait_until_all_have() {
    let lives = Lives::new();
    let (_, running) = lives.begin("boot", 1).await;
    let mut holders = [callable(&running, "a").await, callable(&running, "b").await];
    for holder in &mut holders {
        let dir = see(holder, &[]).await;
        get(holder, &dir).await.unwrap();
    }
    running.stop().await;
    lives.model.restart();

    let (_, running) = lives.begin("boot", 2).await;
    // Were they put off for each other, neither would ever hear.
    for holder in holders {
        let mut holder = holder.reconnect(running.address).await;
        assert_eq!(holder.at(&[], vec![mkdir("d")]).await, Err(Status::BadSession));
    }
    let mut a = callable(&running, "a").await;
    assert_eq!(a.at(&[], vec![mkdir("d")]).await, Err(Status::Delay));
    callable(&running, "b").await;
    a.at(&[], vec![mkdir("d")]).await.unwrap();
    running.stop().await;
}

#[tokio::test]
async fn after_a_power_cut_new_names_wait_only_if_directories_were_delegated() {
    for of_directory in [false, true] {
        let lives = Lives::new();
        let (_, running) = lives.begin("boot", 1).await;
        let mut a = callable(&running, "a").await;
        delegated(&open(&mut a, "f", BOTH).await.unwrap().1, true);
        if of_directory {
            let dir = see(&mut a, &[]).await;
            get(&mut a, &dir).await.unwrap();
        }
        running.stop().await;
        lives.model.restart();

        let (_, running) = lives.begin("another boot", 2).await;
        let made = callable(&running, "b").await.at(&[], vec![mkdir("d")]).await;
        assert_eq!(made.err(), of_directory.then_some(Status::Delay));
        running.stop().await;
    }
}
