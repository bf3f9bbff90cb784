//! Boots the guest that has the NFS and cifs mounts.

use super::hands::Far;
use super::servers::Servers;
use super::{Coherence, RunError};
use crate::guest::{Guest, RunningGuest};
use crate::programs::build_folder;
use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const BOOT_LIMIT: Duration = Duration::from_secs(120);
/// A boot that takes longer is short of CPU time. Beside busy workers, an emulated guest gets a fraction of a core.
const SLOW_BOOT: Duration = Duration::from_secs(10);
/// Comparisons of clocks before work begins.
pub(super) const CLOCKS_FIRST: u32 = 50;

/// Mounts twice and leads workers: `PORT MINOR MASTER-PORT SECOND-PORT`. Two mounts of one minor version would be one client to the
/// server, which has nothing to ask back from a client for the client's own sake.
const SCRIPT: &str = r#"#!/bin/bash
# The trace shows where a guest that never connects has stopped.
set -x
# The kernel only estimates the rate of the TSC, so its clock would drift. QEMU's HPET follows the host's clock.
clock=/sys/devices/system/clocksource/clocksource0
if grep -qsw hpet $clock/available_clocksource; then echo hpet >$clock/current_clocksource || exit 3; fi
modprobe nfsv4
mkdir -p /tmp/strict /tmp/defaults
mount -t nfs4 -o vers=4.$((3 - $2)),port=$1,actimeo=0,lookupcache=none $HOST:/default /tmp/strict || exit 3
mount -t nfs4 -o vers=4.$2,port=$4 $HOST:/default /tmp/defaults || exit 3
if [ -s /shared/cifs-options ]; then
  modprobe -a cifs nls_utf8 cmac hmac sha512 gcm ccm ctr ecb
  echo 0 >/proc/fs/cifs/LookupCacheEnabled
  mkdir /tmp/cifs
  mount -t cifs //$HOST/always /tmp/cifs -o ip=$HOST,$(cat /shared/cifs-options) || exit 3
fi
/host/harness coherence-worker lead $HOST:$3 || exit 4
umount -a -t nfs4,cifs || exit 5
"#;

/// Boots the guest and waits until it has mounted and connected. Calls `when_slow` once, after [`SLOW_BOOT`].
pub(super) fn boot(
    guest: &Guest,
    plan: &Coherence,
    servers: &Servers,
    listener: &TcpListener,
    job: &Path,
    when_slow: impl FnOnce() -> io::Result<()>,
) -> Result<(RunningGuest, Far), RunError> {
    let for_operations = Duration::from_millis(50) * u32::try_from(plan.operations).unwrap_or(u32::MAX);
    let limit = Duration::from_secs(600) + plan.cluster.map_or(for_operations, |cluster| cluster.duration);
    let limit = if plan.grown_from.is_some() { limit + Duration::from_secs(3600) } else { limit };
    let guest = guest.clone().host(&build_folder()?).shared(job).limit(limit);
    let ports = [servers.nfs_port(2)?, listener.local_addr()?.port(), servers.nfs_port(3)?]
        .map(|port| port.to_string());
    let mut guest = guest.start(SCRIPT, &[&ports[0], &plan.minor.to_string(), &ports[1], &ports[2]])?;
    listener.set_nonblocking(true)?;
    let start = Instant::now();
    let mut when_slow = Some(when_slow);
    let mut far = loop {
        match listener.accept() {
            Ok((stream, _)) => break Far::new(stream)?,
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(POLL_INTERVAL),
            Err(error) => return Err(error.into()),
        }
        if guest.has_ended()? {
            let done = guest.wait()?;
            return Err(io::Error::other(format!("the guest ended: {}: {}", done.status, done.output)).into());
        }
        if let Some(when_slow) = when_slow.take_if(|_| start.elapsed() > SLOW_BOOT) {
            when_slow()?;
        }
        if start.elapsed() > BOOT_LIMIT {
            let console = guest.console_tail();
            let what =
                format!("the guest has not connected; its output:\n{}\nits console:\n{console}", guest.cut());
            return Err(RunError::Failed { seed: plan.seed, what, daemon: servers.logs() });
        }
    };
    for _ in 0..CLOCKS_FIRST {
        far.compare_clocks()?;
    }
    Ok((guest, far))
}
