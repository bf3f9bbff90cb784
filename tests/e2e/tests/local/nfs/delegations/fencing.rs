//! A client that loses an export loses its state there, and nothing else.

use super::*;
use nfs::ExportTable;

/// Serves `/default` to `clients`, and the same filesystem as `/kept` to this machine.
fn exports(clients: Option<&str>) -> ExportTable {
    let edited =
        clients.map(|rule| ::serve::Export { clients: vec![rule.parse().unwrap()], ..export("/default") });
    ExportTable::new(edited.into_iter().chain([export("/kept")]).collect()).unwrap()
}

/// Opens and locks a file through `/kept`. Returns whether both were granted.
async fn try_lock(client: &mut Client, name: &str) -> bool {
    let open = Args::Open(open_args(name, "o", BOTH, 0));
    let lock = lock(Stateid::CURRENT, "l", LockType::Write, 0, 1);
    let outcomes = client.run(vec![Args::Putrootfh(()), lookup("kept"), open, lock]).await;
    matches!(outcomes.last(), Some(Ok(Reply::Lock(LockOutcome::Granted(_)))))
}

async fn reports_revocation(client: &mut Client) -> bool {
    const ADMIN_STATE_REVOKED: u32 = 0x20;
    client.sequence += 1;
    let sequence = Args::Sequence(client.sequence_args());
    let Ok(Reply::Sequence(reply)) = client.alone(sequence).await else { panic!() };
    reply.status_flags & ADMIN_STATE_REVOKED != 0
}

async fn assert_revoked_until_freed(client: &mut Client, stateid: Stateid) {
    assert!(reports_revocation(client).await);
    for _ in 0..16 {
        reports_revocation(client).await;
    }
    assert!(!reports_revocation(client).await, "the flag ends even if the client frees nothing");
    let test = Args::TestStateid(TestStateidArgs { stateids: xdr::List(vec![stateid]) });
    let Ok(Reply::TestStateid(tested)) = client.run(vec![test]).await.remove(0) else { panic!() };
    assert_eq!(tested.statuses.0, [Status::AdminRevoked]);
    let free = Args::FreeStateid(FreeStateidArgs { stateid });
    assert_eq!(client.run(vec![free.clone()]).await, [Ok(Reply::FreeStateid(()))]);
    assert_eq!(client.run(vec![free]).await, [Err(Status::BadStateId)]);
}

#[tokio::test]
async fn a_fenced_client_loses_only_its_state_in_that_export() {
    for remaining in [Some("127.0.0.2"), None] {
        let mut config = config(1);
        config.lease = Duration::from_secs(3600);
        config.exports = exports(Some("127.0.0.1"));
        let (_, running) = serve(config).await;
        let mut fenced = Client::new(running.address, "fenced").await;
        let (file, opened) = fenced.open("locked", "o").await;
        assert!(fenced.on(&file, lock(opened, "l", LockType::Write, 0, 1)).await.is_ok());
        assert!(fenced.at(&[], vec![Args::Open(open_args("denied", "o", BOTH, BOTH))]).await.is_ok());
        fenced.open("both", "o").await;
        assert!(try_lock(&mut fenced, "both").await && try_lock(&mut fenced, "other").await);
        let mut holder = callable(&running, "holder").await;
        let (cached, reply) = open(&mut holder, "delegated", BOTH).await.unwrap();
        let delegation = delegated(&reply, true);

        let mut next = Client::new(running.address, "next").await;
        running.server.set_exports(exports(Some("127.0.0.0/8")));
        assert!(!try_lock(&mut next, "locked").await && !try_lock(&mut next, "denied").await);
        assert!(holder.on(&cached, write(delegation, 0, b"x")).await.is_ok());

        running.server.set_exports(exports(remaining));
        for name in ["locked", "denied", "delegated"] {
            let granted = async {
                while !try_lock(&mut next, name).await {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(60), granted).await.expect(name);
        }
        assert!(!try_lock(&mut next, "both").await && !try_lock(&mut next, "other").await);

        running.server.set_exports(exports(Some("127.0.0.1")));
        assert_eq!(fenced.on(&file, write(opened, 0, b"x")).await, Err(Status::AdminRevoked));
        assert_revoked_until_freed(&mut fenced, opened).await;
        assert_eq!(holder.on(&cached, write(delegation, 0, b"x")).await, Err(Status::DelegRevoked));
        running.stop().await;
    }
}
