//! What a node knows of the ways to the others: which are in its zone, and their addresses on a second network.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;

/// How long the first network is tried alone. The kernel answers, so a busy daemon does not make it late.
const HEAD_START: Duration = Duration::from_millis(200);

/// Hints for connections and reads. Nothing becomes incorrect if they are outdated.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Neighbours {
    /// The nodes in this node's zone; empty if it has none.
    pub in_zone: BTreeSet<u32>,
    /// The cluster port of each node that has a second network.
    pub second_addresses: BTreeMap<u32, SocketAddr>,
}

/// Connects to `first`, or to `second` if that fails or is late. If both fail, the error is that of `first`.
pub(crate) async fn dial<S, F: Future<Output = io::Result<S>>>(
    first: SocketAddr,
    second: Option<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<S> {
    let mut preferred = pin!(connect(first));
    let Some(second) = second else { return preferred.await };
    let mut other = pin!(connect(second));
    let outcome = match timeout(HEAD_START, &mut preferred).await {
        Ok(outcome) => outcome,
        Err(_) => tokio::select! {
            biased;
            outcome = &mut preferred => outcome,
            outcome = &mut other => return if outcome.is_ok() { outcome } else { preferred.await },
        },
    };
    match outcome {
        Err(error) => other.await.map_err(|_| error),
        connected => connected,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: u16 = 1;
    const REFUSING: u16 = 2;
    const SLOW: u16 = 3;

    /// Opens no socket: the port says what happens.
    async fn connect(address: SocketAddr) -> io::Result<u16> {
        match address.port() {
            SILENT => std::future::pending().await,
            REFUSING => return Err(io::ErrorKind::ConnectionRefused.into()),
            SLOW => tokio::time::sleep(2 * HEAD_START).await,
            _ => {}
        }
        Ok(address.port())
    }

    #[tokio::test]
    async fn either_network_is_enough_and_the_first_is_preferred() {
        for (first, second, expected) in [
            (8, 9, Some(8)),
            (8, SILENT, Some(8)),
            (SILENT, 9, Some(9)),
            (REFUSING, 9, Some(9)),
            (SLOW, REFUSING, Some(SLOW)),
            (REFUSING, REFUSING, None),
        ] {
            let [first, second] = [first, second].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
            assert_eq!(dial(first, Some(second), connect).await.ok(), expected);
        }
    }
}
