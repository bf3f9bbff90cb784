//! A TCP relay that can delay requests, lose replies and cut connections.

use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Link {
    Up,
    /// Requests wait in the relay.
    Held,
    /// Requests arrive, and replies are dropped.
    OneWay,
    /// Connections are closed.
    Down,
}

/// Relays to `target` as `link` says. Returns the address to connect to.
pub(crate) async fn relay(target: SocketAddr, link: watch::Receiver<Link>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(connection(client, target, link.clone()));
        }
    });
    address
}

async fn connection(mut client: TcpStream, target: SocketAddr, link: watch::Receiver<Link>) {
    let Ok(mut server) = TcpStream::connect(target).await else { return };
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let (mut down, mut held) = (link.clone(), link.clone());
    let requests = async {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(count @ 1..) = from_client.read(&mut buffer).await {
            drop(held.wait_for(|link| *link != Link::Held).await);
            if to_server.write_all(&buffer[..count]).await.is_err() {
                return;
            }
        }
    };
    let replies = async {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(count @ 1..) = from_server.read(&mut buffer).await {
            let is_up = matches!(*link.borrow(), Link::Up | Link::Held);
            if is_up && to_client.write_all(&buffer[..count]).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = async { drop(down.wait_for(|link| *link == Link::Down).await) } => {}
        () = requests => {}
        () = replies => {}
    }
}
