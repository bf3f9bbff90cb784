//! The owner's notifications to a mount that has a file open for reading.

use super::behind::{append_behind, at_the_daemon, content, open};
use super::*;
use std::pin::pin;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

const WRITTEN: ByteRange = ByteRange { offset: 3, end: 6 };

/// A file that one mount writes, and that another has open. The test answers in place of the reader's kernel.
struct Fixture {
    writer: VfsClient,
    written: OpenReply,
    reader: VfsClient,
    read: OpenReply,
    /// The range of each notification, and the sender of its answer. The answer `false` mutes the reader.
    notifications: mpsc::Receiver<(ByteRange, oneshot::Sender<bool>)>,
    daemon: Daemon,
}

impl Fixture {
    async fn new() -> Fixture {
        let daemon = Daemon::start();
        let (writer, reader) = (daemon.mount(1).await, daemon.mount(2).await);
        let (sender, notifications) = mpsc::channel(8);
        let handler: CallbackHandler = Box::new(move |callback| {
            let sender = sender.clone();
            Box::pin(async move {
                let HeadCallback::Changed(_, range) = callback else { return true };
                let (answer, answered) = oneshot::channel::<bool>();
                sender.send((range, answer)).await.is_err() || answered.await.unwrap_or(true)
            })
        });
        reader.subscribe(Subscription::CacheLeases, handler);
        let written = create(&writer, daemon.model.root(), "f").await;
        let read = open(&reader, 2, written.attr.file).await;
        let mut fixture = Fixture { writer, written, reader, read, notifications, daemon };
        // The reader subscribes in the background.
        let begun = Instant::now();
        while fixture.write_and_answer(true).await.is_none() {
            assert!(begun.elapsed() < Duration::from_secs(30), "the reader is never notified");
        }
        fixture
    }

    /// Writes, and returns the range of the notification for which the write has waited.
    async fn write_and_answer(&mut self, answer: bool) -> Option<ByteRange> {
        let mut writing = pin!(write(&self.writer, &self.written, WriteOffset::At(WRITTEN.offset), b"new"));
        let (range, sender) = tokio::select! {
            _ = &mut writing => return None,
            notification = self.notifications.recv() => notification.unwrap(),
        };
        sender.send(answer).unwrap();
        writing.await;
        Some(range)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_waits_for_the_answer_of_a_reading_mount() {
    let mut fixture = Fixture::new().await;
    let mut writing = pin!(write(&fixture.writer, &fixture.written, WriteOffset::End, b"tail"));
    let (range, answer) = tokio::select! {
        _ = &mut writing => panic!("the write was acknowledged without a notification"),
        notification = fixture.notifications.recv() => notification.unwrap(),
    };
    assert_eq!(range, ByteRange::new(WRITTEN.end, 4));
    assert_eq!(content(&fixture.reader, 2, &fixture.read).await, b"\0\0\0newtail", "reads do not wait");
    assert!(timeout(Duration::from_millis(100), &mut writing).await.is_err());
    answer.send(true).unwrap();
    writing.await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_mount_delays_one_change_and_then_refreshes_the_whole_file() {
    let mut fixture = Fixture::new().await;
    write(&fixture.writer, &fixture.written, WriteOffset::At(WRITTEN.offset), b"one").await;
    let (range, late) = fixture.notifications.recv().await.unwrap();
    assert_eq!(range, WRITTEN);
    assert_eq!(fixture.write_and_answer(true).await, None);
    late.send(true).unwrap();
    let (range, answer) =
        timeout(Duration::from_secs(30), fixture.notifications.recv()).await.unwrap().unwrap();
    assert_eq!(range, ByteRange { offset: 0, end: u64::MAX });
    answer.send(true).unwrap();
    assert_eq!(fixture.write_and_answer(true).await, Some(WRITTEN));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_muted_mount_is_notified_again_after_a_read() {
    let mut fixture = Fixture::new().await;
    assert_eq!(fixture.write_and_answer(false).await, Some(WRITTEN));
    assert_eq!(fixture.write_and_answer(true).await, None);
    content(&fixture.reader, 2, &fixture.read).await;
    assert_eq!(fixture.write_and_answer(true).await, Some(WRITTEN));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_for_reading_ends_and_prevents_the_write_behind_of_another_mount() {
    let mut fixture = Fixture::new().await;
    // The handler now answers by itself.
    fixture.notifications.close();
    let (daemon, writer) = (&fixture.daemon, &fixture.writer);
    writer.listen(|_| async {});
    let delegated = create(writer, daemon.model.root(), "g").await;
    let size = append_behind(daemon, writer, &delegated).await;
    let request = Open {
        target: OpenTarget::File(delegated.attr.file),
        access: OpenAccess { read: true, write: false },
        deny: OpenAccess::default(),
        create: None,
        truncate: false,
        reclaim: false,
        for_execution: false,
    };
    assert_eq!(fixture.reader.open(&ctx_of(2), request).await.unwrap().attr.size, size as u64);
    // The first file was open before the writer could ask for its delegation.
    for opened in [&delegated, &fixture.written] {
        for _ in 0..50 {
            let end = write(writer, opened, WriteOffset::End, b"x").await.offset + 1;
            assert_eq!(at_the_daemon(daemon, opened.attr.file).await.len() as u64, end);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}
