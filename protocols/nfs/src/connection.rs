//! One connection: records in, requests side by side, replies out (RFC 5531 section 11).

use crate::auth::{Link, Service};
use crate::dispatch;
use crate::line::{CALLS_MAX, Line};
use crate::outlet::{Outgoing, Outlet};
use crate::server::Shared;
use crate::session::REQUEST_BYTES_MAX;
use bytes::{Bytes, BytesMut};
use env::aligned::{AlignedBuf, REUSED_FROM};
use env::start_here;
use serve::{Peer, Shutdown};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use xdr::record::FragmentHeader;

/// Small requests are read from the connection with one call.
const READ_AT_ONCE: usize = 8 * 1024;
/// From here on a record is in memory that was used before, of which at most a fifth is not needed.
const REUSED_RECORD_BYTES: usize = 4 * REUSED_FROM;
/// Larger requests are not begun by the task that reads the next ones.
const LIGHT_BYTES: usize = 64 * 1024;
/// Requests of one connection at a time.
const REQUESTS_MAX: usize = 64;
/// Bytes of a record: the largest request of a session and its RPC header.
const RECORD_BYTES_MAX: usize = REQUEST_BYTES_MAX as usize + 4096;
/// Fragments of a record: no client needs more than one.
const FRAGMENTS_MAX: usize = 64;
/// Memory for a record is set aside in steps of at least this, as its bytes come in. One that is larger counts as a request
/// from here on; who announces one and sends nothing keeps nobody from anything.
const READ_STEP_BYTES: usize = 16 * 1024;
/// A peer that has begun a record, or is to take a reply, has to make progress within this.
const STALL: Duration = Duration::from_secs(30);
/// From its first byte to its last a record takes at most this.
const RECORD_LIMIT: Duration = Duration::from_secs(120);

type Reader = BufReader<OwnedReadHalf>;

/// Ends the connection when a request panics, so that the client asks again instead of waiting for ever.
struct Alarm(Arc<Notify>);

impl Drop for Alarm {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.notify_one();
        }
    }
}

/// Serves the connection until the peer leaves, breaks the rules, or `shutdown` fires.
pub(crate) async fn run(
    shared: Arc<Shared>,
    stream: TcpStream,
    peer: SocketAddr,
    service: Service,
    generation: u64,
    shutdown: Shutdown,
) {
    let Ok(local) = stream.local_addr() else { return };
    let client = Peer::of(&stream, peer);
    let (reader, writer) = stream.into_split();
    let (replies, write) = Outlet::new(writer, REQUESTS_MAX + CALLS_MAX, STALL);
    let write = env::spawn(write);
    let mut stop = shutdown;
    let line = Line::new(replies.downgrade());
    let broken = Arc::clone(&line.broken);
    let reader = BufReader::with_capacity(READ_AT_ONCE, reader);
    let link = Link { peer: client, local, service, is_datagram: false, generation, line: Arc::clone(&line) };
    let reading = read_requests(&shared, reader, &link, replies, &broken);
    let result = tokio::select! {
        result = reading => result,
        () = broken.notified() => Err(io::Error::other("a request failed without a reply")),
        () = stop.fired() => Ok(()),
    };
    if let Err(error) = result {
        tracing::debug!(%peer, %error, "connection ends");
    }
    line.end();
    // The running requests hold the other ends of the queue; the writer ends after the last of them.
    match write.await {
        Ok(Err(error)) => tracing::debug!(%peer, %error, "replies could not be sent"),
        Err(error) => tracing::error!(%peer, %error, "writer failed"),
        Ok(Ok(())) => {}
    }
}

async fn read_requests(
    shared: &Arc<Shared>,
    mut reader: Reader,
    link: &Link,
    replies: Outlet,
    broken: &Arc<Notify>,
) -> io::Result<()> {
    let slots = Arc::new(Semaphore::new(REQUESTS_MAX));
    // Not the line's: behind its waiting READs, this loop would miss callback replies and lease renewals.
    let admission = env::share::Admission::default();
    loop {
        let slot = Arc::clone(&slots).acquire_owned().await.map_err(io::Error::other)?;
        let Some(header) = read_header(&mut reader, shared.config.idle).await? else { return Ok(()) };
        let record = read_record(&mut reader, header, &shared.requests);
        let (record, request) = timeout(RECORD_LIMIT, record).await??;
        if link.line.take(&record) {
            continue;
        }
        let ticket = admission.admit(record.len()).await;
        let shared = Arc::clone(shared);
        let link = link.clone();
        let replies = replies.clone();
        // The request goes on when the connection breaks: its reply is for the slot, too.
        let alarm = Alarm(Arc::clone(broken));
        let light = record.len() <= LIGHT_BYTES && reader.buffer().is_empty();
        let work = async move {
            let (_alarm, _ticket) = (alarm, ticket);
            if let Some(pieces) = answer(&shared, link, record).await
                && shared.is_replying.load(Ordering::Acquire)
            {
                replies.send(Outgoing::reply(pieces, (slot, request)));
            }
        };
        if light {
            // Nobody else is kept waiting.
            start_here(&Handle::current(), work);
        } else {
            env::spawn(work);
        }
    }
}

/// The next record's first header; `None` when the peer has left or has been idle for too long.
async fn read_header(reader: &mut Reader, idle: Duration) -> io::Result<Option<FragmentHeader>> {
    let mut header = [0; 4];
    match timeout(idle, reader.read_exact(&mut header)).await {
        Err(_) => Ok(None),
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Ok(Err(error)) => Err(error),
        Ok(Ok(_)) => Ok(Some(FragmentHeader::parse(header))),
    }
}

/// The record behind its first header, as one of all requests of the server.
async fn read_record(
    reader: &mut Reader,
    first: FragmentHeader,
    requests: &Arc<Semaphore>,
) -> io::Result<(Bytes, OwnedSemaphorePermit)> {
    let request = || async { Arc::clone(requests).acquire_owned().await.map_err(io::Error::other) };
    let (mut record, mut permit) = (BytesMut::new(), None);
    let mut header = first;
    for _ in 0..FRAGMENTS_MAX {
        let end = record.len() + header.length as usize;
        if end > RECORD_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "record is too large"));
        }
        while record.len() < end {
            if record.len() >= READ_STEP_BYTES && permit.is_none() {
                let counted = request().await?;
                if header.last && end >= REUSED_RECORD_BYTES {
                    return Ok((read_rest(reader, &record, end).await?, counted));
                }
                permit = Some(counted);
            }
            let missing = end - record.len();
            record.reserve(missing.min(READ_STEP_BYTES.max(record.len())));
            let mut part = (&mut *reader).take(missing as u64);
            if timeout(STALL, part.read_buf(&mut record)).await?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        if header.last {
            let permit = match permit {
                Some(permit) => permit,
                None => request().await?,
            };
            return Ok((record.freeze(), permit));
        }
        let mut next = [0; 4];
        timeout(STALL, reader.read_exact(&mut next)).await??;
        header = FragmentHeader::parse(next);
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "record has too many fragments"))
}

/// A large record of which `begun` has come, in memory that was used before.
async fn read_rest(reader: &mut Reader, begun: &[u8], bytes: usize) -> io::Result<Bytes> {
    let (mut record, mut at) = (AlignedBuf::used(bytes), begun.len());
    record[..at].copy_from_slice(begun);
    while at < bytes {
        match timeout(STALL, reader.read(&mut record[at..])).await?? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            more => at += more,
        }
    }
    Ok(record.freeze())
}

/// The reply to a record, ready to be sent; `None` when it is none to be answered.
async fn answer(shared: &Arc<Shared>, link: Link, record: Bytes) -> Option<Vec<Bytes>> {
    let reply = dispatch::answer(shared, link, record).await?;
    let header = FragmentHeader::whole(reply.len())?;
    let mut pieces = vec![Bytes::copy_from_slice(&header)];
    pieces.extend(reply.into_pieces());
    Some(pieces)
}
