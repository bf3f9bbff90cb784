//! A name goes in the instant in which its file is made or delegated: no client is left to believe in it.

use super::*;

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
