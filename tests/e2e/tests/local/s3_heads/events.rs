//! Events that one head queues and another delivers.

use crate::local::s3_heads::fixture::{FAST, Heads, SLOW, delete, put, until};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

/// A webhook that accepts every event.
fn webhook() -> (s3::Webhook, Receiver<Value>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap()).parse().unwrap();
    let (sender, receiver) = sync_channel(100);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let lines = stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty());
            let length = lines.filter_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).last();
            let mut body = vec![0; length.unwrap()];
            stream.read_exact(&mut body).unwrap();
            stream.get_mut().write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").unwrap();
            sender.send(serde_json::from_slice(&body).unwrap()).unwrap();
        }
    });
    (s3::Webhook { name: "hook".into(), url, authorities: None, token: String::new() }, receiver)
}

#[test]
fn the_delivering_head_sees_events_of_the_other_and_can_change() {
    let (webhook, received) = webhook();
    let heads = Heads::with(&[webhook]);
    let rule = "<NotificationConfiguration><QueueConfiguration><Queue>arn:plexus:sqs::hook:webhook</Queue>\
        <Event>s3:ObjectCreated:*</Event><Event>s3:ObjectRemoved:*</Event></QueueConfiguration>\
        </NotificationConfiguration>";
    heads.must(FAST, put("/plain?notification", rule).header("x-amz-skip-destination-validation", "true"));
    let mut sequencers = Vec::new();
    for (delivering, writing) in [(FAST, SLOW), (SLOW, FAST), (FAST, SLOW)] {
        let (tenure, ended) = serve::shutdown();
        let server = &heads.servers[delivering];
        let task = heads.runtime.spawn(server.clone().send_events(ended));
        for (request, name) in
            [(put("/plain/key", "x"), "ObjectCreated:Put"), (delete("/plain/key"), "ObjectRemoved:Delete")]
        {
            heads.must(writing, request);
            let event = received.recv_timeout(Duration::from_secs(30)).unwrap();
            assert_eq!(event["Records"][0]["eventName"], name);
            sequencers.push(event["Records"][0]["s3"]["object"]["sequencer"].as_str().unwrap().to_owned());
        }
        until("the queue empties", || heads.servers.iter().all(|server| server.webhooks()[0].waiting == 0));
        drop(tenure);
        heads.runtime.block_on(task).unwrap();
    }
    assert!(sequencers.is_sorted_by(|earlier, later| earlier < later), "{sequencers:?}");
}
