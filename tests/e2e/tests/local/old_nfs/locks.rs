//! NLM as macOS uses it: messages over UDP, whose results come as calls. The test is the client's rpcbind, too.

use crate::local::old_nfs::client::{Client, TIMEOUT, message, opaque};
use crate::local::old_nfs::site::{Site, VERSION3, enter};
use nfs_wire::nlm::{self, Args, CancelArgs, Lock, LockArgs, Notify, Res, Stat, TestArgs, UnlockArgs};
use nfs_wire::{nsm, rpcbind};
use std::net::UdpSocket;
use std::sync::mpsc;
use xdr::rpc::{Call, ReplyStatus};
use xdr::{Decode, Decoder, Encoder, Opaque};

struct Machine {
    socket: UdpSocket,
    /// The calls of the server to NLM and NSM: program, procedure and arguments.
    calls: mpsc::Receiver<(u32, u32, Decoder)>,
    client: Client,
    file: nlm::Netobj,
}

impl Machine {
    fn start() -> (Site, Machine) {
        let site = Site::start(&format!("{VERSION3}nfs.rpcbind = \"none\"\nnfs.lease = 30"));
        site.plexus("export set /default --ports any");
        let mut client = Client::connect();
        let top = client.mount("/default").unwrap();
        let file = Opaque(client.create(&top, "file", 0o644).unwrap().object.unwrap().0);
        let (sender, calls) = mpsc::sync_channel(64);
        let services = UdpSocket::bind("127.0.0.1:111").unwrap();
        std::thread::spawn(move || {
            loop {
                let mut buffer = [0; 4096];
                let (length, from) = services.recv_from(&mut buffer).unwrap();
                let mut d = Decoder::new(buffer[..length].to_vec().into());
                let call = Call::decode(&mut d).unwrap();
                let mut reply = Encoder::new();
                ReplyStatus::Success.encode(call.xid, &mut reply);
                if call.program == rpcbind::PROGRAM {
                    reply.u32(111);
                } else if sender.send((call.program, call.procedure, d)).is_err() {
                    return;
                }
                services.send_to(&reply.into_bytes(), from).unwrap();
            }
        });
        (site, Machine { socket: UdpSocket::bind("127.0.0.1:0").unwrap(), calls, client, file })
    }

    /// The whole file, for the one process of the host `name`.
    fn lock(&self, name: &str) -> Lock {
        Lock {
            caller_name: opaque(name),
            fh: self.file.clone(),
            oh: opaque("oh"),
            svid: 1,
            offset: 0,
            length: 0,
        }
    }

    fn request(&self, name: &str) -> LockArgs {
        LockArgs {
            cookie: opaque(name),
            block: false,
            exclusive: true,
            lock: self.lock(name),
            reclaim: false,
            state: 3,
        }
    }

    fn send(&self, args: &Args) {
        let call = message(1, 0, [nlm::PROGRAM, nlm::VERSION, args.procedure()], args);
        self.socket.send_to(&call, "127.0.0.1:2049").unwrap();
    }

    fn receive<A: Decode>(&self, program: u32, procedure: u32) -> A {
        let mut call = self.calls.recv_timeout(TIMEOUT).unwrap();
        assert_eq!((call.0, call.1), (program, procedure));
        A::decode(&mut call.2).unwrap()
    }

    fn message(&self, args: Args) -> Stat {
        self.send(&args);
        self.receive::<Res>(nlm::PROGRAM, args.procedure() + nlm::MSG_TO_RES).stat
    }

    fn call(&mut self, args: Args) -> Stat {
        Res::decode(&mut self.client.call([nlm::PROGRAM, nlm::VERSION, args.procedure()], &args))
            .unwrap()
            .stat
    }

    fn try_lock(&mut self, name: &str) -> Stat {
        self.call(Args::Lock(self.request(name)))
    }

    fn unlock(&mut self, name: &str) {
        assert_eq!(
            self.call(Args::Unlock(UnlockArgs { cookie: opaque(""), lock: self.lock(name) })),
            Stat::Granted
        );
    }

    fn block(&self, name: &str) {
        assert_eq!(
            self.message(Args::LockMsg(LockArgs { block: true, ..self.request(name) })),
            Stat::Blocked
        );
    }

    fn answer_grant(&self, name: &str, stat: Stat) {
        let granted: TestArgs = self.receive(nlm::PROGRAM, nlm::PROC_GRANTED_MSG);
        assert_eq!(granted.lock, self.lock(name));
        self.send(&Args::GrantedRes(Res { cookie: granted.cookie, stat }));
    }

    fn notify(&mut self, name: &str, state: u32) {
        self.client
            .call([nsm::PROGRAM, nsm::VERSION, nsm::PROC_NOTIFY], &Notify { name: opaque(name), state });
    }
}

#[test]
fn blocked_requests_are_granted_refused_and_cancelled_by_messages() {
    if !enter() {
        return;
    }
    let (_site, mut machine) = Machine::start();
    assert_eq!(machine.message(Args::LockMsg(machine.request("a"))), Stat::Granted);
    let test = TestArgs { cookie: opaque("t"), exclusive: false, lock: machine.lock("b") };
    assert_eq!(machine.message(Args::TestMsg(test)), Stat::Denied);
    machine.block("c");
    let cancel = CancelArgs { cookie: opaque("c"), block: true, exclusive: true, lock: machine.lock("c") };
    assert_eq!(machine.message(Args::CancelMsg(cancel)), Stat::Granted);
    machine.block("b");
    machine.unlock("a");
    machine.answer_grant("b", Stat::Granted);
    assert_eq!(machine.try_lock("a"), Stat::Denied);

    // A refused grant is taken back, and the next waiter gets the lock.
    machine.block("a");
    machine.unlock("b");
    let refused: TestArgs = machine.receive(nlm::PROGRAM, nlm::PROC_GRANTED_MSG);
    machine.block("b");
    machine.send(&Args::GrantedRes(Res { cookie: refused.cookie, stat: Stat::Denied }));
    machine.answer_grant("b", Stat::Granted);
    assert_eq!(
        machine.message(Args::UnlockMsg(UnlockArgs { cookie: opaque(""), lock: machine.lock("b") })),
        Stat::Granted
    );

    machine.client.uid = 7;
    assert_eq!(machine.try_lock("a"), Stat::Failed, "the user may not write");
    assert_eq!(
        machine.call(Args::Lock(LockArgs { exclusive: false, ..machine.request("a") })),
        Stat::Granted
    );
}

#[test]
fn locks_are_reclaimed_after_the_server_restarts_and_released_after_the_client_does() {
    if !enter() {
        return;
    }
    let (mut site, mut machine) = Machine::start();
    assert_eq!(machine.try_lock("a"), Stat::Granted);
    machine.notify("a", 3);
    machine.notify("other", 5);
    assert_eq!(machine.try_lock("b"), Stat::Denied);
    machine.notify("a.example.org", 5);
    assert_eq!(machine.try_lock("b"), Stat::Granted);
    let restarted = LockArgs { state: 5, exclusive: false, ..machine.request("b") };
    assert_eq!(machine.call(Args::Lock(restarted.clone())), Stat::Granted);

    site.daemon.kill().unwrap();
    site.daemon.revive().unwrap();
    machine.client = Client::connect();
    let notice: Notify = machine.receive(nsm::PROGRAM, nsm::PROC_NOTIFY);
    assert_eq!((notice.name, notice.state % 2), (opaque("127.0.0.1"), 1));
    assert_eq!(machine.try_lock("c"), Stat::DeniedGracePeriod);
    assert_eq!(machine.call(Args::Lock(LockArgs { reclaim: true, ..machine.request("c") })), Stat::Denied);
    assert_eq!(machine.call(Args::Lock(LockArgs { reclaim: true, ..restarted })), Stat::Granted);
    let after_grace = (0..600).map(|_| machine.try_lock("c")).find(|stat| {
        std::thread::sleep(TIMEOUT / 600);
        *stat != Stat::DeniedGracePeriod
    });
    assert_eq!(after_grace, Some(Stat::Denied));
}
