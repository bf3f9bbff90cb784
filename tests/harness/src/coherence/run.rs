//! A run: everybody is started, disturbed, and ended.

use super::cache_workers::{CacheProcesses, CacheWorker};
use super::evidence::{self, Evidence};
use super::faults::{Fault, Faults, Victims};
use super::guest::{CLOCKS_FIRST, boot};
use super::hands::{Far, Hands, Order, Push, Reply};
use super::history::{Behind, now};
use super::node_faults::Nodes;
use super::places::Way;
use super::servers::Servers;
use super::worker::log_of;
use super::{Coherence, CoherenceReport, RunError};
use crate::daemon::Daemon;
use crate::disk::Disk;
use crate::guest::RunningGuest;
use crate::mount::Mount;
use crate::programs::{free_port, program};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const LOOK: Duration = Duration::from_millis(20);
/// Nobody does anything for so long: somebody is stuck.
const PATIENCE: Duration = Duration::from_secs(180);
/// After this long without progress the faults pause. Each restart of the daemon begins the grace period again, so
/// frequent restarts could keep it from ending, and a further fault could also hide a hang.
const STALL_WITH_FAULTS_MAX: Duration = Duration::from_secs(30);
const CLOCK_EACH: Duration = Duration::from_millis(500);
/// Of a disk whose power is cut; it takes what is written to it.
const DISK_BYTES: u64 = 16 << 30;
/// So long after a mount is back, one of its workers may still meet what the former one had open.
const AFTER_KILL: u64 = 5_000_000_000;
/// The time that a mount gets after a stop to invalidate the kernel's caches, in nanoseconds.
const AFTER_STOP: u64 = 1_000_000_000;

/// The mounts. The first two are here, the next three in the guest. The last two are optional.
const DOORS: [(&str, Way); 6] = [
    ("fuse-a", Way::Fuse),
    ("fuse-b", Way::Fuse),
    ("strict", Way::Strict),
    ("defaults", Way::Defaults),
    ("cifs", Way::Cifs),
    ("s3", Way::S3),
];

/// Where a worker works, and which of its lives it lives.
struct Post {
    door: usize,
    number: u32,
}

/// A life of a worker.
struct Life {
    door: usize,
    /// Whose clock it reads: of which life of the guest, or of this machine.
    guest: Option<usize>,
    counted: u64,
}

struct Run<'a> {
    plan: &'a Coherence,
    folder: PathBuf,
    job: PathBuf,
    servers: Servers,
    /// What the daemon's data are on, where its power shall be cut.
    disk: Option<Disk>,
    mounts: Vec<Mount>,
    here: Hands,
    cache_processes: CacheProcesses,
    /// The guest and the hands in it, unless it is left out.
    guest: Option<(RunningGuest, Far)>,
    listener: TcpListener,
    /// What the clock of each former guest was behind.
    clocks: Vec<Behind>,
    posts: Vec<Post>,
    /// By number.
    lives: Vec<Life>,
    /// When who stands still goes on.
    resumed: Vec<(Instant, Fault)>,
    /// When a mount was killed and was back, by door.
    excuses: Vec<(usize, u64, u64)>,
    /// A mount that was stopped, from when and until when. The end is `u64::MAX` until the mount runs again.
    stops: Vec<(usize, u64, u64)>,
    /// When the daemon was killed.
    deaths: Vec<u64>,
    report: CoherenceReport,
    told: Vec<String>,
    begun: Instant,
}

pub(super) fn run(plan: &Coherence) -> Result<CoherenceReport, RunError> {
    let scratch = tempfile::Builder::new().prefix("plexus-coherence-").tempdir()?;
    let folder = scratch.path().to_owned();
    let job = match &plan.kept {
        Some(kept) => kept.clone(),
        None => folder.join("job"),
    };
    // Logs of another run would be taken for this one's.
    std::fs::create_dir(&job)
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", job.display())))?;
    let job = job.canonicalize()?;
    let home = folder.join("daemon");
    let disk = plan.power_cuts.then(|| Disk::make(&folder.join("disk"), &home.join("data"), DISK_BYTES));
    let disk = disk.transpose()?;
    let mut options = plan.options.clone();
    if let Some(disk) = &disk {
        options.program = Some(disk.machine(&program("plexusd")?)?);
    }
    if plan.cifs && plan.cluster.is_none() {
        options.configuration += &format!("\nsmb.listen = \"127.0.0.1:{}\"", free_port("127.0.0.1")?);
    }
    let servers = match &plan.cluster {
        Some(cluster) => {
            Servers::Cluster(Box::new(Nodes::start(&home, cluster, &options, plan.grown_from.clone())?))
        }
        None => Servers::Single(Box::new(Daemon::start(&home, &options)?)),
    };
    let mounts = (0..2).map(|door| servers.mount(door, &folder.join(DOORS[door].0)));
    let mounts = mounts.collect::<io::Result<Vec<Mount>>>()?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    File::create(job.join("gen-1"))?;
    if plan.cifs {
        std::fs::write(job.join("cifs-options"), servers.prepare_cifs(4)?)?;
    }
    if plan.s3 {
        servers.prepare_s3(5, &job)?;
    }
    let guest = plan
        .guest
        .as_ref()
        .map(|guest| boot(guest, plan, &servers, &listener, &job, || Ok(())))
        .transpose()?;
    let (at_nfs, at_cifs) = if guest.is_some() { (plan.at_nfs, plan.cifs.into()) } else { (0, 0) };
    let workers = [plan.at_fuse, plan.at_fuse, at_nfs, at_nfs, at_cifs, plan.s3.into()];
    let mount_points = [mounts[0].at.as_path(), mounts[1].at.as_path()];
    let cache_processes = CacheProcesses::start(&plan.cache_workers, &job, plan.seed, mount_points)?;
    let mut run = Run {
        plan,
        folder,
        job,
        servers,
        disk,
        mounts,
        here: Hands::default(),
        cache_processes,
        guest,
        listener,
        clocks: Vec::new(),
        posts: Vec::new(),
        lives: Vec::new(),
        resumed: Vec::new(),
        excuses: Vec::new(),
        stops: Vec::new(),
        deaths: Vec::new(),
        report: CoherenceReport::default(),
        told: Vec::new(),
        begun: Instant::now(),
    };
    for (door, count) in workers.into_iter().enumerate() {
        for _ in 0..count {
            run.posts.push(Post { door, number: 0 });
            run.hire(run.posts.len() - 1)?;
        }
    }
    let ended = run.work().and_then(|()| run.end());
    run.keep_logs()?;
    ended?;
    run.check()
}

impl Run<'_> {
    fn failed(&mut self, what: impl Into<String>) -> RunError {
        let recovery = self.end_node_faults().err().map(|error| format!("; {error}")).unwrap_or_default();
        let what = format!("{}{recovery}\nfaults: {}", what.into(), self.told.join(" "));
        RunError::Failed { seed: self.plan.seed, what, daemon: self.servers.logs() }
    }

    /// Ends the faults of a cluster, and records them. Fails if the cluster has not recovered from one.
    fn end_node_faults(&mut self) -> io::Result<()> {
        let (log, outcome) = self.servers.end_faults();
        for (name, description) in log.faults {
            *self.report.faults.entry(name).or_default() += 1;
            self.told.push(description);
        }
        self.deaths.extend(log.outages);
        // A FUSE mount that is cut off with its node may lose its locks and buffered writes, and reports that.
        for (node, from, until) in log.partitions {
            let on_node = (0..self.mounts.len()).filter(|mount| self.servers.node_of(*mount) == node);
            self.excuses.extend(on_node.map(|mount| (mount, from, until + AFTER_KILL)));
        }
        outcome
    }

    /// Copies the logs of daemons, mounts and guest, if the run is to be kept.
    fn keep_logs(&self) -> io::Result<()> {
        if self.plan.kept.is_none() {
            return Ok(());
        }
        for (name, _) in &DOORS[..2] {
            std::fs::copy(self.folder.join(format!("{name}.log")), self.job.join(format!("{name}.txt")))?;
        }
        if let Some(job) = self.guest.as_ref().and_then(|(guest, _)| guest.job()) {
            // Not every guest has one.
            let _ = std::fs::copy(job.join("console"), self.job.join("console.txt"));
        }
        self.servers.keep_logs(&self.job)
    }

    /// Has the hands in the guest do something; nothing comes back if there is no guest.
    fn with_far<T>(&mut self, does: impl FnOnce(&mut Far) -> io::Result<T>) -> Result<Option<T>, RunError> {
        let Some((guest, far)) = &mut self.guest else { return Ok(None) };
        match does(far) {
            Ok(done) => Ok(Some(done)),
            Err(error) => {
                let console = guest.console_tail();
                let output = guest.cut();
                Err(self.failed(format!("{error}\n{output}\n{console}")))
            }
        }
    }

    /// What it printed, once it is cut.
    fn cut(&mut self) -> String {
        self.guest.as_mut().map(|(guest, _)| guest.cut()).unwrap_or_default()
    }

    fn tell_all(&mut self, order: &Order) -> Result<Vec<(u32, String)>, RunError> {
        let mut replies = vec![self.here.obey(order)];
        replies.extend(self.with_far(|far| far.tell(order))?);
        let mut ended = Vec::new();
        for reply in replies {
            match reply {
                Reply::Ended(some) => ended.extend(some),
                Reply::Failed(what) => return Err(self.failed(what)),
                _ => {}
            }
        }
        Ok(ended)
    }

    fn in_guest(door: usize) -> bool {
        !matches!(DOORS[door].1, Way::Fuse | Way::S3)
    }

    /// A new life for who works at a post.
    fn hire(&mut self, post: usize) -> Result<(), RunError> {
        let door = self.posts[post].door;
        let way = DOORS[door].1;
        let number = self.lives.len() as u32;
        let is_far = Self::in_guest(door);
        let (way_name, root, job) = match way {
            Way::Fuse => ("fuse", self.mounts[door].at.clone(), self.job.clone()),
            Way::Strict => ("strict", PathBuf::from("/tmp/strict"), PathBuf::from("/shared")),
            Way::Defaults => ("defaults", PathBuf::from("/tmp/defaults"), PathBuf::from("/shared")),
            Way::S3 => ("s3", PathBuf::from("/"), self.job.clone()),
            Way::Cifs => ("cifs", PathBuf::from("/tmp/cifs"), PathBuf::from("/shared")),
        };
        self.posts[post].number = number;
        self.lives.push(Life { door, guest: is_far.then_some(self.clocks.len()), counted: 0 });
        let text = |path: &Path| path.display().to_string();
        let mut arguments = vec![way_name.to_owned(), text(&root), text(&job)];
        arguments.extend([number.to_string(), self.plan.seed.to_string()]);
        // A guest that is killed has told its server less than it has said.
        arguments.extend(is_far.then(|| "--synced".to_owned()));
        arguments.extend((self.plan.unsynced && !is_far).then(|| "--unsynced".to_owned()));
        // Nothing protects the locks of a persistent handle until its server has restored it.
        arguments.extend((self.plan.faults && way == Way::Cifs).then(|| "--without-locks".to_owned()));
        arguments.extend(self.plan.cache_workers.contains(&CacheWorker::Flock).then(|| "--flock".to_owned()));
        self.order(door, &Order::Hire(number, arguments))
    }

    fn order(&mut self, door: usize, order: &Order) -> Result<(), RunError> {
        let reply = match Self::in_guest(door) {
            true => self.with_far(|far| far.tell(order))?,
            false => Some(self.here.obey(order)),
        };
        match reply {
            Some(Reply::Failed(what)) => Err(self.failed(format!("{order:?}: {what}"))),
            _ => Ok(()),
        }
    }

    /// Until as many operations are done as shall be.
    fn work(&mut self) -> Result<(), RunError> {
        let victims = Victims {
            workers: self.posts.len(),
            guest: self.guest.is_some(),
            // What is not synced goes with them, and nobody can say of what others have seen whether it should.
            mounts: !self.plan.unsynced,
            power: self.disk.is_some(),
        };
        let mut faults = Faults::new(self.plan.seed, victims);
        let (mut total, mut generation, mut generation_began) = (0, 1, 0);
        let (mut last_done, mut last_clock) = (Instant::now(), Instant::now());
        self.begun = Instant::now();
        if self.plan.faults {
            self.servers.start_faults(self.plan.seed);
        }
        let duration = self.plan.cluster.map_or(Duration::MAX, |cluster| cluster.duration);
        while total < self.plan.operations && !self.servers.has_failed() {
            if self.begun.elapsed() >= duration && !self.servers.needs_more_faults() {
                break;
            }
            std::thread::sleep(LOOK);
            let counted = self.count()?;
            if counted > total {
                (total, last_done) = (counted, Instant::now());
            }
            if last_done.elapsed() > PATIENCE {
                return Err(self.failed("everybody is stuck"));
            }
            if total - generation_began >= self.plan.generation {
                (generation, generation_began) = (generation + 1, total);
                File::create(self.job.join(format!("gen-{generation}")))?;
            }
            self.resume(false)?;
            let guest_runs = !self.resumed.iter().any(|(_, fault)| *fault == Fault::StopGuest);
            if guest_runs && last_clock.elapsed() > CLOCK_EACH {
                self.with_far(Far::compare_clocks)?;
                self.watch()?;
                last_clock = Instant::now();
            }
            if self.plan.faults
                && self.plan.cluster.is_none()
                && last_done.elapsed() < STALL_WITH_FAULTS_MAX
                && let Some(fault) = faults.due()
            {
                self.disturb(fault, &mut faults)?;
            }
        }
        if let Err(error) = self.end_node_faults() {
            return Err(self.failed(format!("the cluster did not recover: {error}")));
        }
        self.report.took = self.begun.elapsed();
        Ok(())
    }

    /// Operations that have begun.
    fn count(&mut self) -> io::Result<u64> {
        let numbers: Vec<u32> = self.posts.iter().map(|post| post.number).collect();
        for number in numbers {
            let life = &mut self.lives[number as usize];
            let length = std::fs::metadata(log_of(&self.job, number)).map_or(0, |meta| meta.len());
            life.counted = life.counted.max(length);
        }
        // What is left of a long log is as what was counted of it.
        let bytes: u64 = self.lives.iter().map(|life| life.counted).sum();
        Ok(bytes / self.bytes_each()?)
    }

    /// Bytes of an operation in the logs, of the first that were done.
    fn bytes_each(&mut self) -> io::Result<u64> {
        const LOOKED_AT: u64 = 1 << 16;
        let number = self.posts[0].number;
        let Ok(mut log) = File::open(log_of(&self.job, number)) else { return Ok(200) };
        let length = log.metadata()?.len();
        log.seek(SeekFrom::Start(length.saturating_sub(LOOKED_AT)))?;
        let mut bytes = Vec::new();
        log.take(LOOKED_AT).read_to_end(&mut bytes)?;
        let lines = bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
        Ok(if lines < 100 { 200 } else { 2 * bytes.len() as u64 / lines })
    }

    fn watch(&mut self) -> Result<(), RunError> {
        let ended = self.tell_all(&Order::Watch)?;
        let is_over = self.guest.as_mut().map_or(Ok(false), |(guest, _)| guest.has_ended())?;
        if is_over || !ended.is_empty() {
            let output = self.cut();
            return Err(self.failed(format!("workers have ended: {ended:?}\n{output}")));
        }
        Ok(())
    }

    /// Who has stood still for long enough goes on; or all who stand still.
    fn resume(&mut self, all: bool) -> Result<(), RunError> {
        let now = Instant::now();
        let is_due = |at: Instant| all || at <= now;
        let guest_stands = self.resumed.iter().any(|(at, fault)| *fault == Fault::StopGuest && !is_due(*at));
        // Workers in the guest hear of it only when it goes on itself.
        let hears = |fault: Fault| match fault {
            Fault::StopWorker(post) => !(guest_stands && Self::in_guest(self.posts[post].door)),
            _ => true,
        };
        let (due, later): (Vec<_>, Vec<_>) =
            self.resumed.iter().copied().partition(|(at, fault)| is_due(*at) && hears(*fault));
        self.resumed = later;
        for (_, fault) in &due {
            if !matches!(fault, Fault::StopWorker(_)) {
                self.signal(*fault, Signal::CONT)?;
            }
        }
        for (_, fault) in due {
            if let Fault::StopWorker(post) = fault {
                self.push(post, Push::Continue)?;
            }
        }
        Ok(())
    }

    fn signal(&mut self, fault: Fault, signal: Signal) -> io::Result<()> {
        match fault {
            Fault::StopDaemon if signal == Signal::STOP => self.servers.single()?.pause()?,
            Fault::StopDaemon => self.servers.single()?.resume()?,
            Fault::StopMount(mount) if signal == Signal::STOP => {
                self.stops.push((mount, now(), u64::MAX));
                self.mounts[mount].stop()?;
            }
            Fault::StopMount(mount) => {
                self.mounts[mount].resume()?;
                self.end_stops(mount);
            }
            Fault::StopGuest => {
                let guest = self.guest.as_ref().and_then(|(guest, _)| i32::try_from(guest.pid()).ok());
                let guest = guest.and_then(Pid::from_raw).ok_or_else(|| io::Error::other("no process id"))?;
                // Its kernel alone: it does not expect its processes to be stopped by others.
                kill_process(guest, signal)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn end_stops(&mut self, mount: usize) {
        for (stopped, _, until) in &mut self.stops {
            if *stopped == mount {
                *until = (now() + AFTER_STOP).min(*until);
            }
        }
    }

    fn push(&mut self, post: usize, push: Push) -> Result<(), RunError> {
        let Post { door, number } = self.posts[post];
        self.order(door, &Order::Push(number, push))
    }

    /// Nobody whom this one needs, or who is told something, stands still.
    fn wake(&mut self, which: impl Fn(Fault) -> bool) -> Result<(), RunError> {
        let now = Instant::now();
        for (at, fault) in &mut self.resumed {
            if which(*fault) {
                *at = now;
            }
        }
        self.resume(false)
    }

    fn disturb(&mut self, fault: Fault, faults: &mut Faults) -> Result<(), RunError> {
        *self.report.faults.entry(fault.name()).or_default() += 1;
        self.told.push(format!("{:.1}:{fault:?}", self.begun.elapsed().as_secs_f64()));
        let until = Instant::now() + faults.stop();
        match fault {
            Fault::StopDaemon | Fault::StopMount(_) | Fault::StopGuest => {
                self.signal(fault, Signal::STOP)?;
                self.resumed.push((until, fault));
            }
            Fault::StopWorker(post) => {
                self.wake(|other| other == Fault::StopGuest)?;
                self.push(post, Push::Stop)?;
                self.resumed.push((until, fault));
            }
            Fault::KillWorker(post) => {
                // Who waits in the kernel for somebody that stands still does not end before that goes on.
                self.wake(|other| !matches!(other, Fault::StopWorker(_)))?;
                self.resumed.retain(|(_, other)| *other != Fault::StopWorker(post));
                self.push(post, Push::Kill)?;
                self.hire(post)?;
            }
            Fault::KillDaemon => {
                self.resumed.retain(|(_, other)| *other != Fault::StopDaemon);
                self.deaths.push(now());
                self.servers.single()?.revive()?;
            }
            Fault::CutPower => self.cut_power()?,
            Fault::KillMount(mount) => self.kill_mount(mount)?,
            Fault::KillGuest => self.kill_guest()?,
        }
        Ok(())
    }

    /// The daemon dies with its disk, and both come back.
    fn cut_power(&mut self) -> Result<(), RunError> {
        let Some(disk) = &mut self.disk else { return Ok(()) };
        self.resumed.retain(|(_, other)| *other != Fault::StopDaemon);
        // Whoever is served now must not hear of a disk that fails.
        self.servers.single()?.pause()?;
        disk.cut()?;
        self.deaths.push(now());
        self.servers.single()?.kill()?;
        disk.restore()?;
        self.servers.single()?.revive()?;
        Ok(())
    }

    fn kill_mount(&mut self, mount: usize) -> Result<(), RunError> {
        let killed = now();
        self.mounts[mount].kill()?;
        self.end_stops(mount);
        self.resumed.retain(|(_, other)| *other != Fault::StopMount(mount));
        // It asks the daemon when it starts.
        self.wake(|other| other == Fault::StopDaemon)?;
        let at = self.folder.join(DOORS[mount].0);
        self.mounts[mount] = self.servers.mount(mount, &at)?;
        self.excuses.push((mount, killed, now() + AFTER_KILL));
        Ok(())
    }

    /// All that the guest has not told its server is lost, as with a client machine that loses its power.
    fn kill_guest(&mut self) -> Result<(), RunError> {
        self.resumed.retain(|(_, other)| match other {
            Fault::StopWorker(post) => !Self::in_guest(self.posts[*post].door),
            other => *other != Fault::StopGuest,
        });
        let Some(plan) = &self.plan.guest else { return Ok(()) };
        if let Some((mut guest, far)) = self.guest.take() {
            guest.cut();
            self.clocks.push(far.behind);
        }
        self.wake(|other| other == Fault::StopDaemon)?;
        // The workers on this machine first meet what the killed guest has left, and then make room for a slow boot.
        let stop_local_workers = || {
            for (post, Post { door, number }) in self.posts.iter().enumerate() {
                if !Self::in_guest(*door) {
                    self.here.try_to(&Order::Push(*number, Push::Stop))?;
                    self.resumed.push((Instant::now(), Fault::StopWorker(post)));
                }
            }
            Ok(())
        };
        self.guest =
            Some(boot(plan, self.plan, &self.servers, &self.listener, &self.job, stop_local_workers)?);
        for post in 0..self.posts.len() {
            if Self::in_guest(self.posts[post].door) {
                self.hire(post)?;
            }
        }
        Ok(())
    }

    /// Everybody comes to an end, and is asked how.
    fn end(&mut self) -> Result<(), RunError> {
        self.resume(true)?;
        File::create(self.job.join("stop"))?;
        let ended = self.tell_all(&Order::Leave)?;
        let behind = self.with_far(|far| {
            (0..CLOCKS_FIRST).try_for_each(|_| far.compare_clocks())?;
            Ok(far.behind)
        })?;
        self.clocks.extend(behind);
        if !ended.is_empty() {
            let output = self.cut();
            return Err(self.failed(format!("workers have failed: {ended:?}\n{output}")));
        }
        let failed = self.cache_processes.wait()?;
        if !failed.is_empty() {
            return Err(self.failed(format!("cache workers have failed: {failed:?}")));
        }
        let fsck = self.servers.fsck()?;
        if !fsck.status.success() {
            return Err(self.failed(String::from_utf8_lossy(&[fsck.stdout, fsck.stderr].concat())));
        }
        Ok(())
    }

    fn check(mut self) -> Result<CoherenceReport, RunError> {
        let lives = self.lives.iter().enumerate().map(|(number, life)| evidence::Life {
            number: number as u32,
            door: DOORS[life.door].0.to_owned(),
            way: DOORS[life.door].1,
            behind: life.guest.map_or(Behind::NOTHING, |guest| self.clocks[guest]),
        });
        let excuses =
            self.excuses.iter().map(|(door, from, until)| (DOORS[*door].0.to_owned(), *from, *until));
        let evidence = Evidence {
            seed: self.plan.seed,
            lives: lives.collect(),
            excuses: excuses.collect(),
            stops: self.stops.iter().map(|(_, from, until)| (*from, *until)).collect(),
            cache_workers: self.plan.cache_workers.clone(),
            deaths: self.deaths.clone(),
            faults: self.told.join(" "),
        };
        evidence.keep(&self.job)?;
        let weighed = evidence.weigh(&self.job)?;
        self.report.operations = weighed.operations;
        self.report.cache_checks = weighed.cache_checks;
        self.report.unknown = weighed.unknown;
        self.report.interrupted = weighed.interrupted;
        self.report.undecided = weighed.undecided;
        self.report.clock = weighed.clock;
        self.report.checked = weighed.took;
        Ok(self.report)
    }
}
