//! The heads, their frontend over memory with random delays, and signed requests.

use admin::S3KeyReport;
use env::{Clock, SystemClock, SystemRandom};
use frontend::{Frontend, Options};
use harness::s3_request::{S3Answer, S3Request, exchange, now};
use s3::{AccessKey, Account, Accounts, S3Config, Server, Webhook};
use sim::parts::{Life, MemoryShards, MemoryStripes};
use sim::weather::Weather;
use std::net::SocketAddr;
use std::sync::{Arc, Barrier};
use std::time::Duration;
use tokio::runtime::Runtime;
use types::{Cred, FileId, Name, Time};
use vfs::{ClientId, Ctx, Lookup, Vfs};

pub(crate) type Owner = Frontend;

/// The head whose clock is five minutes fast.
pub(crate) const FAST: usize = 0;
/// The head whose clock is five minutes slow.
pub(crate) const SLOW: usize = 1;

struct SkewedClock(SystemClock, i64);

impl Clock for SkewedClock {
    fn now(&self) -> Time {
        let now = self.0.now();
        Time { seconds: now.seconds + self.1, ..now }
    }

    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }
}

pub(crate) struct Heads {
    pub(crate) owner: Arc<Owner>,
    pub(crate) root: FileId,
    pub(crate) servers: Vec<Server>,
    pub(crate) addresses: Vec<SocketAddr>,
    _running: serve::Trigger,
    pub(crate) runtime: Runtime,
}

fn key(name: &str) -> S3KeyReport {
    S3KeyReport {
        access_key: name.to_owned(),
        secret_key: Some("secret".to_owned()),
        name: name.to_owned(),
        canonical_id: s3::canonical_id(&[0; 16], name),
        display_name: name.to_owned(),
        user: "nobody".to_owned(),
        email: None,
    }
}

fn accounts() -> Accounts {
    let access_key = |name: &str| {
        let S3KeyReport { access_key: id, secret_key, name, canonical_id, display_name, email, .. } =
            key(name);
        let account = Account {
            name,
            canonical_id,
            display_name,
            email,
            cred: Some(Cred::user(65_534, 65_534)),
            awaits_directory: false,
            assumed: None,
        };
        AccessKey { id, secret: secret_key.unwrap(), account: Arc::new(account) }
    };
    let accounts = Accounts::default();
    accounts.replace(vec![access_key("ann"), access_key("bob")]);
    accounts
}

impl Heads {
    pub(crate) fn new() -> Heads {
        Heads::with(&[])
    }

    /// With the buckets `plain` and `versioned` of the account `ann`.
    pub(crate) fn with(webhooks: &[Webhook]) -> Heads {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let (owner, root) = runtime.block_on(async {
            let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
            let shards = MemoryShards::new(4, &Weather::delaying(1, 50)).unwrap();
            let shards = shards.open(&Life::default(), 1, clock.clone(), &SystemRandom).await.unwrap();
            let stripes = MemoryStripes::new(1 << 20);
            let owner =
                Frontend::start(shards, stripes, Options::default(), clock, &SystemRandom).await.unwrap();
            let fs = owner.make_filesystem("default", &SystemRandom).await.unwrap();
            (Arc::new(owner), FileId::root(fs))
        });
        let (running, shutdown) = serve::shutdown();
        let (mut servers, mut addresses) = (Vec::new(), Vec::new());
        for (client, skew) in [(1, 300), (2, -300)] {
            let (cluster_client, webhooks) = (Some(ClientId(client)), webhooks.to_vec());
            let config = S3Config { cluster_client, webhooks, ..S3Config::default() };
            let clock = Arc::new(SkewedClock(SystemClock::new(), skew));
            let _entered = runtime.enter();
            let server = Server::new(owner.clone(), config, accounts(), clock, Arc::new(SystemRandom));
            let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
            addresses.push(listener.local_addr().unwrap());
            runtime.spawn(server.clone().serve(listener, shutdown.clone()));
            servers.push(server);
        }
        let heads = Heads { owner, root, servers, addresses, _running: running, runtime };
        heads.must(FAST, put("/plain", ""));
        heads.must(SLOW, put("/versioned", ""));
        heads.enable_versioning("versioned");
        heads
    }

    pub(crate) fn enable_versioning(&self, bucket: &str) {
        let body = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        self.must(SLOW, put(&format!("/{bucket}?versioning"), body));
    }

    pub(crate) fn signed(&self, account: &str, head: usize, request: S3Request) -> Vec<u8> {
        request.signed(self.addresses[head], &key(account), &now())
    }

    pub(crate) fn ask_as(&self, account: &str, head: usize, request: S3Request) -> S3Answer {
        exchange(self.addresses[head], &self.signed(account, head, request)).unwrap()
    }

    pub(crate) fn ask(&self, head: usize, request: S3Request) -> S3Answer {
        self.ask_as("ann", head, request)
    }

    #[track_caller]
    pub(crate) fn must(&self, head: usize, request: S3Request) -> S3Answer {
        let answer = self.ask(head, request);
        assert!((200..300).contains(&answer.status), "{} {}", answer.status, answer.code());
        answer
    }

    pub(crate) fn lookup(&self, dir: FileId, name: &str) -> FileId {
        let request = Lookup { dir, name: Name::new(name.to_owned()).unwrap() };
        self.runtime.block_on(self.owner.lookup(&Ctx::new(Cred::root()), request)).unwrap().attr.file
    }
}

pub(crate) fn put(target: &str, body: impl Into<Vec<u8>>) -> S3Request {
    S3Request::new("PUT", target).body(body)
}

pub(crate) fn get(target: &str) -> S3Request {
    S3Request::new("GET", target)
}

pub(crate) fn delete(target: &str) -> S3Request {
    S3Request::new("DELETE", target)
}

pub(crate) fn version(answer: &S3Answer) -> String {
    answer.header("x-amz-version-id").unwrap().to_owned()
}

/// The texts of all elements of this name.
pub(crate) fn elements(answer: &S3Answer, name: &str) -> Vec<String> {
    let (body, start) = (String::from_utf8_lossy(&answer.body), format!("<{name}>"));
    body.split(&start).skip(1).map(|rest| rest.split('<').next().unwrap().to_owned()).collect()
}

/// Runs `count` clients at once; each gets its number.
pub(crate) fn race<T: Send>(count: usize, client: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let (start, client) = (&Barrier::new(count), &client);
    std::thread::scope(|scope| {
        let run = |number| {
            scope.spawn(move || {
                start.wait();
                client(number)
            })
        };
        let clients: Vec<_> = (0..count).map(run).collect();
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    })
}

#[track_caller]
pub(crate) fn until(what: &str, holds: impl FnMut() -> bool) {
    assert!(harness::holds_within(Duration::from_secs(30), Duration::from_millis(20), holds), "{what}");
}
