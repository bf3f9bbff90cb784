//! A client that writes, deletes and verifies objects all the time, while the layout changes under it.

use admin::S3KeyReport;
use harness::s3_request::{S3Answer, S3Request, exchange, now};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Inside the metadata, in a short stripe, and in several long ones.
const SIZES: [usize; 4] = [100, 70_000, 400_000, 2_200_001];
/// Objects that are written first and stay, and later ones that exist at a time.
const KEPT: usize = 24;
const RECENT: usize = 8;

#[derive(Clone)]
struct Client {
    host: SocketAddr,
    key: S3KeyReport,
}

pub(crate) struct Writer {
    client: Client,
    stop: Arc<AtomicBool>,
    /// Odd while the server may fail.
    outages: Arc<AtomicU64>,
    thread: Option<JoinHandle<VecDeque<usize>>>,
}

fn content(number: usize) -> Vec<u8> {
    let block: Vec<u8> = (0..4093).map(|at| (at * 7 + at / 256 + number) as u8).collect();
    let size = SIZES[number % SIZES.len()];
    let mut content = block.repeat(size.div_ceil(block.len()));
    content.truncate(size);
    content
}

impl Client {
    fn call(&self, request: S3Request) -> Result<S3Answer, String> {
        let answer = exchange(self.host, &request.signed(self.host, &self.key, &now()))
            .map_err(|it| it.to_string())?;
        if answer.status >= 500 { Err(answer.code()) } else { Ok(answer) }
    }

    fn put(&self, number: usize) -> Result<(), String> {
        let answer = self.call(S3Request::new("PUT", &format!("/load/{number}")).body(content(number)))?;
        if answer.status == 200 { Ok(()) } else { Err(answer.code()) }
    }

    fn verify(&self, number: usize) -> Result<(), String> {
        let answer = self.call(S3Request::new("GET", &format!("/load/{number}")))?;
        let expected = content(number);
        assert_eq!(answer.status, 200, "object {number}");
        assert!(expected.starts_with(&answer.body), "object {number} differs");
        if answer.body.len() == expected.len() { Ok(()) } else { Err("a short read".to_owned()) }
    }
}

impl Writer {
    /// Writes some objects through `host`, and goes on in the background.
    pub(crate) fn start(host: SocketAddr, key: S3KeyReport) -> Writer {
        let client = Client { host, key };
        assert_eq!(client.call(S3Request::new("PUT", "/load")).unwrap().status, 200);
        (0..KEPT).for_each(|number| client.put(number).unwrap());
        let (stop, outages) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let thread = std::thread::spawn({
            let (client, stop, outages) = (client.clone(), stop.clone(), outages.clone());
            move || {
                let mut recent = VecDeque::new();
                for number in (KEPT..).take_while(|_| !stop.load(Ordering::SeqCst)) {
                    let before = outages.load(Ordering::SeqCst);
                    if let Err(error) = round(&client, number, &mut recent) {
                        assert!(
                            before % 2 == 1 || outages.load(Ordering::SeqCst) != before,
                            "a client failed: {error}"
                        );
                    }
                    std::thread::sleep(Duration::from_millis(150));
                }
                recent
            }
        });
        Writer { client, stop, outages, thread: Some(thread) }
    }

    /// Runs `disturb`, during which requests may fail. They must never return wrong data.
    pub(crate) fn through_outage(&self, disturb: impl FnOnce()) {
        self.outages.fetch_add(1, Ordering::SeqCst);
        disturb();
        self.outages.fetch_add(1, Ordering::SeqCst);
    }

    /// Stops, and reads every object that was acknowledged and not deleted.
    pub(crate) fn finish(mut self) {
        self.stop.store(true, Ordering::SeqCst);
        let recent = self.thread.take().unwrap().join().unwrap();
        assert!(!recent.is_empty());
        (0..KEPT).chain(recent).for_each(|number| self.client.verify(number).unwrap());
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

fn round(client: &Client, number: usize, recent: &mut VecDeque<usize>) -> Result<(), String> {
    client.put(number)?;
    recent.push_back(number);
    client.verify(number % KEPT)?;
    if recent.len() > RECENT
        && let Some(oldest) = recent.pop_front()
    {
        client.verify(oldest)?;
        client.call(S3Request::new("DELETE", &format!("/load/{oldest}")))?;
    }
    Ok(())
}
