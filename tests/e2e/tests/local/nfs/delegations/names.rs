//! A name goes in the instant in which its file is made or delegated: no client is left to believe in it.

use super::*;

const NOT_WANTED: u32 = 0x400;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_whose_name_goes_before_it_is_delegated_stays_with_the_server() {
    let mut gone_before = 0;
    for _ in 0..40 {
        let lives = Lives::new();
        // Its first delegation waits for a disk, for long enough to remove the name.
        let (files, running) = lives.begin("boot", 1).await;
        let mut a = callable(&running, "a").await;
        let removing = ask(&files, |files: Arc<Files>| async move {
            let dir =
                files.filesystem(&root(), vfs::Filesystem { name: "default".to_owned() }).await.unwrap().root;
            let name = Name::new(b"f".to_vec()).unwrap();
            while files.unlink(&root(), Unlink { dir, name: name.clone() }).await.is_err() {
                tokio::task::yield_now().await;
            }
        });
        let (file, opened) = open(&mut a, "f", BOTH).await.unwrap();
        match &opened.delegation {
            OpenDelegation::Write(given) => {
                let called = tokio::time::timeout(Duration::from_secs(5), a.next_call()).await;
                recalls(called.expect("it is asked before the name goes"), given.stateid, &file);
                assert!(a.on(&file, give_back(given.stateid)).await.is_ok());
            }
            _ => gone_before += 1,
        }
        removing.await.unwrap();
        running.stop().await;
    }
    assert!(gone_before > 0, "the name was always removed after it was delegated");
}

#[tokio::test]
async fn a_removal_that_has_found_no_file_takes_none_that_is_delegated_meanwhile() {
    let lives = Lives::new();
    let (files, running) = lives.begin("boot", 1).await;
    let mut a = callable(&running, "a").await;
    let (arrives, has_arrived) = tokio::sync::oneshot::channel();
    lives.model.stall(async move {
        arrives.send(()).unwrap();
        tokio::time::sleep(Duration::from_millis(300)).await;
    });
    let unlink = Unlink { dir: lives.model.root(), name: Name::new(b"f".to_vec()).unwrap() };
    let removing = ask(&files, |files: Arc<Files>| async move { files.unlink(&root(), unlink).await });
    has_arrived.await.unwrap();
    delegated(&open(&mut a, "f", BOTH).await.unwrap().1, true);
    assert_eq!(removing.await.unwrap().err(), Some(types::FsError::NotFound));
    running.stop().await;
}

#[tokio::test]
async fn an_unlinked_file_is_not_delegated() {
    let lives = Lives::new();
    let (files, running) = lives.begin("boot", 1).await;
    let mut client = callable(&running, "a").await;
    let (unlinked, _) = open(&mut client, "f", READ | NOT_WANTED).await.unwrap();
    let name = Name::new(b"f".to_vec()).unwrap();
    files.unlink(&root(), Unlink { dir: lives.model.root(), name }).await.unwrap();
    let (how, claim) = (OpenHow::NoCreate(()), OpenClaim::Fh(()));
    let by_handle = Args::Open(OpenArgs { how, claim, ..open_args("", "o", READ, 0) });
    let Ok(Reply::Open(opened)) = client.on(&unlinked, by_handle).await else { panic!() };
    assert_eq!(opened.delegation, OpenDelegation::None(()));
    running.stop().await;
}

#[tokio::test]
async fn a_file_that_is_renamed_during_its_open_is_not_delegated() {
    use vfs::RenameHow::{Exchange, Replace};
    for (exists, how) in [(true, Replace), (true, Exchange), (false, Replace), (false, Exchange)] {
        let lives = Lives::new();
        let (_, running) = lives.begin("boot", 1).await;
        let mut writer = Client::new(running.address, "w").await;
        for name in ["other", "f"].into_iter().take(1 + usize::from(exists)) {
            let (file, state) = writer.open(name, "o").await;
            assert!(writer.on(&file, close(state)).await.is_ok());
        }
        let (model, dir) = (lives.model.clone(), lives.model.root());
        let [from_name, to_name] = ["f", "other"].map(|name| Name::new(name.to_owned()).unwrap());
        lives.model.stall_open(async move {
            let rename = vfs::Rename { from_dir: dir, from_name, to_dir: dir, to_name, how };
            model.rename(&root(), rename).await.unwrap();
        });
        let mut client = callable(&running, "a").await;
        let (_, opened) = open(&mut client, "f", READ).await.unwrap();
        assert_eq!(opened.delegation, OpenDelegation::None(()), "exists: {exists}, {how:?}");
        // The refusal leaves nothing behind that would prevent a later delegation.
        delegated(&open(&mut client, "other", READ).await.unwrap().1, false);
        running.stop().await;
    }
}

#[tokio::test]
async fn a_repeated_exclusive_create_is_delegated_while_the_file_has_its_name() {
    let (_, running) = serve(config(1)).await;
    let mut client = callable(&running, "a").await;
    let mut create = async |access| {
        let how = OpenHow::Create(CreateHow::Exclusive([7; 8]));
        let mut ops = walk(&[]);
        ops.push(Args::Open(OpenArgs { how, ..open_args("f", "o", access, 0) }));
        let Some(Ok(Reply::Open(opened))) = client.run(ops).await.pop() else { panic!() };
        opened
    };
    create(READ | NOT_WANTED).await;
    delegated(&create(READ).await, false);
    running.stop().await;
}
