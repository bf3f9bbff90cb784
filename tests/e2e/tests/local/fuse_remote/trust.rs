//! What mounts trust of what they have heard: they are told before it is no longer so, and nothing is delegated against it.

use super::*;
use tokio::sync::{mpsc, oneshot};

/// What `mount` is told is about to change, each with what says that it trusts that no more.
fn listen(mount: &VfsClient) -> mpsc::Receiver<(Leased, oneshot::Sender<()>)> {
    let (tell, told) = mpsc::channel(8);
    mount.listen(move |what| {
        let tell = tell.clone();
        async move {
            let (heard, is_heard) = oneshot::channel();
            tell.send((what, heard)).await.unwrap();
            let _ = is_heard.await;
        }
    });
    told
}

#[tokio::test]
async fn a_new_life_waits_only_for_what_a_former_one_has_let_trust() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("trusted");
    let life = || {
        let coherent = Coherent::new(Arc::new(Model::new()), Instant::now());
        coherent.after(LeaseMarker::open(path.clone()).unwrap())
    };
    let first_change = async |life: &Coherent| {
        let (begun, dir) = (Instant::now(), Model::new().root());
        let name = Name::new("d".to_owned()).unwrap();
        life.mkdir(&ctx(), Mkdir { dir, name, mode: Mode(0o755), set: SetAttr::default() }).await.unwrap();
        begun.elapsed()
    };
    assert!(first_change(&life()).await < Duration::from_millis(500));
    std::fs::File::create(&path).unwrap();
    let (restarted, after_a_crash) = (Instant::now(), life());
    first_change(&after_a_crash).await;
    assert!(restarted.elapsed() > Duration::from_millis(500));
    after_a_crash.close().await;
    assert!(!path.exists());
    assert!(first_change(&life()).await < Duration::from_millis(500));
}

#[tokio::test(flavor = "multi_thread")]
async fn who_trusts_is_told_before_others_change() {
    let daemon = Daemon::start();
    let (one, two) = (daemon.mount(1).await, daemon.mount(2).await);
    let file = create(&two, daemon.model.root(), "f").await.attr.file;
    let mut told = listen(&one);
    // Until it listens, nothing is to be trusted.
    while one.getattr(&ctx_of(1), GetAttr { file }).await.unwrap().trust.is_zero() {}
    let name = |text: &str| Name::new(text.to_owned()).unwrap();
    let found = one.lookup(&ctx_of(1), Lookup { dir: daemon.model.root(), name: name("f") }).await.unwrap();
    assert!(found.trust > Duration::ZERO && found.trust <= Duration::from_secs(1));
    assert!(two.getattr(&ctx_of(2), GetAttr { file }).await.unwrap().trust.is_zero(), "it does not listen");

    let set_of = |file, mode| SetAttrOf {
        file,
        open: None,
        set: SetAttr { mode: Some(Mode(mode)), ..SetAttr::default() },
        if_ctime: None,
    };
    let set = |mode| set_of(file, mode);
    one.setattr(&ctx_of(1), set(0o600)).await.unwrap();
    assert!(told.try_recv().is_err(), "its own changes it knows");

    let two = Arc::new(two);
    let change = tokio::spawn({
        let (two, set) = (two.clone(), set(0o640));
        async move { two.setattr(&ctx_of(2), set).await.unwrap() }
    });
    let (changes, heard) = told.recv().await.unwrap();
    assert_eq!(changes, Leased::Attributes(file));
    let meanwhile = one.getattr(&ctx_of(1), GetAttr { file }).await.unwrap();
    assert_eq!(meanwhile.attr.mode, Mode(0o600), "nothing changes before it is heard");
    assert!(meanwhile.trust.is_zero(), "and what is heard meanwhile is not to be trusted");
    // Only the last step is timed: the lease would hold it up for nearly 3 s.
    let answered = Instant::now();
    heard.send(()).unwrap();
    change.await.unwrap();
    assert!(answered.elapsed() < Duration::from_secs(2), "the change waited for the end of the lease");

    let after = one.getattr(&ctx_of(1), GetAttr { file }).await.unwrap();
    assert!(after.attr.mode == Mode(0o640) && after.trust.is_zero(), "two use it while one changes it");

    // A name is told of by itself.
    let dir = daemon.model.root();
    let asked = Lookup { dir, name: name("f") };
    let found = one.lookup(&ctx_of(1), asked.clone()).await.unwrap();
    assert!(found.name_trust > Duration::ZERO && found.name_trust <= Duration::from_secs(1));
    let change = tokio::spawn({
        let two = two.clone();
        let (from_name, to_name, how) = (name("f"), name("g"), RenameHow::Replace);
        let rename = Rename { from_dir: dir, from_name, to_dir: dir, to_name, how };
        async move { two.rename(&ctx_of(2), rename).await.unwrap() }
    });
    let (changes, heard) = told.recv().await.unwrap();
    assert!(one.lookup(&ctx_of(1), asked.clone()).await.unwrap().name_trust.is_zero());
    assert_eq!(changes, Leased::Names(file));
    heard.send(()).unwrap();
    change.await.unwrap();
    let found = one.lookup(&ctx_of(1), Lookup { dir, name: name("g") }).await.unwrap();
    assert!(found.name_trust.is_zero(), "others are at work in the folder");

    // Who does not answer is not waited for longer than it trusts.
    let file = create(&two, dir, "h").await.attr.file;
    // From before the grant, so that a delay of this test cannot shorten the wait.
    let begun = Instant::now();
    assert!(!one.getattr(&ctx_of(1), GetAttr { file }).await.unwrap().trust.is_zero());
    // Nor for less, when it has only said that another client is gone.
    one.end_client(&ctx_of(1), EndClient { client: ClientId(3) }).await.unwrap();
    two.setattr(&ctx_of(2), set_of(file, 0o644)).await.unwrap();
    assert!(begun.elapsed() > Duration::from_secs(2), "it trusted still");
    drop((told, daemon));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_comes_to_a_name_that_is_about_to_change_is_not_trusted() {
    let daemon = Daemon::start();
    let (one, two) = (daemon.mount(1).await, daemon.mount(2).await);
    let (dir, name) = (daemon.model.root(), Name::new("f".to_owned()).unwrap());
    let file = create(&two, dir, "f").await.attr.file;
    let mut told = listen(&one);
    let asked = Lookup { dir, name: name.clone() };
    while one.lookup(&ctx_of(1), asked.clone()).await.unwrap().name_trust.is_zero() {}
    assert!(!create(&one, dir, "new").await.trust.is_zero(), "nobody else is at it");
    let unlink = Unlink { dir, name };
    let removing = tokio::spawn({
        let unlink = unlink.clone();
        async move { two.unlink(&ctx_of(2), unlink).await.map(drop) }
    });
    let mut heard = Vec::new();
    while !heard.iter().any(|(what, _)| *what == Leased::Names(file)) {
        heard.push(told.recv().await.unwrap());
    }
    // It waits for this one, which puts another file there in the meantime.
    one.unlink(&ctx_of(1), unlink).await.unwrap();
    let made = create(&one, dir, "f").await;
    let found = one.lookup(&ctx_of(1), asked.clone()).await.unwrap();
    assert_eq!((found.attr.file, found.name_trust), (made.attr.file, Duration::ZERO));
    assert!(made.trust.is_zero());
    drop((heard, told));
    removing.await.unwrap().unwrap();
    assert_eq!(one.lookup(&ctx_of(1), asked).await, Err(FsError::NotFound));
}

#[tokio::test(flavor = "multi_thread")]
async fn who_misses_a_name_is_told_before_others_make_it() {
    let daemon = Daemon::start();
    let (one, two) = (daemon.mount(1).await, daemon.mount(2).await);
    let dir = daemon.model.root();
    let (tell, mut told) = tokio::sync::mpsc::channel::<Leased>(8);
    one.listen(move |what| {
        let tell = tell.clone();
        async move { tell.send(what).await.unwrap() }
    });
    while one.getattr(&ctx_of(1), GetAttr { file: dir }).await.unwrap().trust.is_zero() {}
    let misses = async |text: &str| match one.find(&ctx_of(1), Find { dir, name: name(text) }).await {
        Ok(FindReply::Missing { trust }) => trust,
        found => panic!("{found:?}"),
    };
    assert!(misses("a").await.is_zero(), "as of somebody who is about to make it");
    assert!(!misses("a").await.is_zero() && misses("b").await.is_zero() && !misses("b").await.is_zero());
    create(&one, dir, "a").await;
    let of_root = Leased::Attributes(dir);
    let make = |text: &str| Mkdir { dir, name: name(text), mode: Mode(0o700), set: SetAttr::default() };
    for (text, expected) in [("c", vec![of_root]), ("b", vec![Leased::missing(dir, &name("b"))])] {
        two.mkdir(&ctx_of(2), make(text)).await.unwrap();
        let heard: Vec<_> = std::iter::from_fn(|| told.try_recv().ok()).collect();
        assert_eq!(heard, expected, "{text}");
    }
    assert!(misses("d").await.is_zero() && misses("d").await.is_zero(), "others make what is missed here");
}

#[tokio::test]
async fn what_a_mount_trusts_is_not_delegated_and_what_is_delegated_it_does_not_trust() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("socket");
    let model = Arc::new(Model::new());
    let files = Arc::new(coherent(&model));
    // A head whose clients have always written everything.
    let subscription = Subscription::Delegations { recall_timeout: Duration::from_secs(9) };
    let answer = |callback| async move {
        assert!(
            matches!(callback, HeadCallback::Delegation(asked) if asked.what == HolderQuestion::IsUnchanged)
        );
        true
    };
    files.subscribe(subscription, Box::new(move |callback| Box::pin(answer(callback))));
    let options = ServeOptions { instance: 1, client_lease: Duration::from_secs(60) };
    let listener = UnixListener::bind(&path).unwrap();
    let serving = tokio::spawn(server::serve_unix(files.clone(), listener, options, pending()));
    let address = Address::At(fabric::Address::Unix(path));
    let mount = VfsClient::connect(address, ClientOptions::new(1)).await.unwrap();
    mount.listen(|_| async {});
    let opened = create(&mount, model.root(), "f").await;
    mount.close(&ctx(), Close { open: opened.open }).await.unwrap();
    let file = opened.attr.file;
    let trust = async || mount.getattr(&ctx_of(1), GetAttr { file }).await.unwrap().trust;
    while trust().await.is_zero() {}

    let ask = |kind| Delegate { file, kind, reclaim: false };
    let write = ask(Delegation::Write);
    assert_eq!(files.delegate(&ctx_of(7), write).await, Err(NotDelegated::Contended));
    let read = files.delegate(&ctx_of(7), ask(Delegation::Read)).await.unwrap();
    assert!(!trust().await.is_zero(), "both read");
    files.give_back(read);
    let held = loop {
        // Until the mount trusts no more.
        match files.delegate(&ctx_of(7), write).await {
            Ok(held) => break held,
            Err(why) => assert_eq!(why, NotDelegated::Contended),
        }
        tokio::task::yield_now().await;
    };
    assert!(trust().await.is_zero(), "it is another's");
    files.give_back(held);
    assert!(!trust().await.is_zero());
    serving.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mount_remembers_what_it_has_renamed_until_somebody_takes_the_name() {
    let daemon = Daemon::start();
    let (one, two) = (daemon.mount(1).await, daemon.mount(2).await);
    let dir = daemon.model.root();
    let file = create(&one, dir, "0").await.attr.file;
    one.listen(|_| async {});
    let named = |number: u32| name(&number.to_string());
    let find = async |number| match one.find(&ctx_of(1), Find { dir, name: named(number) }).await.unwrap() {
        FindReply::Entry(found) => Some(found.attr),
        FindReply::Missing { .. } => None,
    };
    let deadline = Instant::now() + Duration::from_secs(20);
    let mut last = 0;
    // Until the daemon hears of the mount.
    loop {
        assert!(Instant::now() < deadline, "the daemon is asked each time");
        let (from_name, to_name, how) = (named(last), named(last + 1), RenameHow::Replace);
        one.rename(&ctx_of(1), Rename { from_dir: dir, from_name, to_dir: dir, to_name, how }).await.unwrap();
        last += 1;
        // Behind the daemon's back, so that only who asks it sees that.
        let set = SetAttr { uid: Some(last), ..SetAttr::default() };
        daemon.model.setattr(&ctx(), SetAttrOf { file, open: None, set, if_ctime: None }).await.unwrap();
        assert_eq!(find(last - 1).await, None);
        if find(last).await.unwrap().uid != last {
            break;
        }
    }
    two.unlink(&ctx_of(2), Unlink { dir, name: named(last) }).await.unwrap();
    assert_eq!(find(last).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mount_remembers_what_nobody_changes_and_hears_of_what_somebody_does() {
    let daemon = Daemon::start();
    let (one, two) = (daemon.mount(1).await, daemon.mount(2).await);
    let dir = daemon.model.root();
    let opened = create(&two, dir, "f").await;
    let file = opened.attr.file;
    two.close(&ctx_of(1), Close { open: opened.open }).await.unwrap();
    one.listen(|_| async {});
    let find = async || match one.find(&ctx_of(1), Find { dir, name: name("f") }).await.unwrap() {
        FindReply::Entry(found) => {
            assert!(found.trust <= Duration::from_secs(1) && found.name_trust <= Duration::from_secs(1));
            found.attr.mode
        }
        missing => panic!("{missing:?}"),
    };
    let set = |mode| {
        let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
        SetAttrOf { file, open: None, set, if_ctime: None }
    };
    // Behind the daemon's back, so that only who asks it sees that.
    let remembers = async || {
        let before = find().await;
        let hidden = Mode(before.0 ^ 0o070);
        daemon.model.setattr(&ctx(), set(hidden)).await.unwrap();
        find().await == before
    };
    while !remembers().await {}
    for mode in [Mode(0o604), Mode(0o640)] {
        two.setattr(&ctx_of(2), set(mode)).await.unwrap();
        assert_eq!(find().await, mode, "others have changed it");
    }
    one.setattr(&ctx_of(1), set(Mode(0o400))).await.unwrap();
    assert_eq!(find().await, Mode(0o400));
    let daemon = daemon.die_and_live(&one).await;
    daemon.model.setattr(&ctx(), set(Mode(0o444))).await.unwrap();
    assert_eq!(find().await, Mode(0o444), "what another life has said counts no more");
}
