//! Runs each seed in a process of its own, in which the operating system's randomness and clocks are simulated.
//!
//! Hash tables, Tokio's `select!` and Raft's election timeouts take their seeds from `getrandom`, and Tokio also
//! counts runtimes and tasks for the whole process. This program therefore defines `getrandom` and `clock_gettime`
//! itself. That covers the libraries too, which a rule for our own code could not.

use env::{Random, SeededRandom};
use std::cell::Cell;
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Makes a process run the seed that this variable names.
const CHILD_SEED: &str = "PLEXUS_SIM_CHILD_SEED";
/// The wall clock at the start of a simulation: 2026-01-01.
pub(crate) const START_SECONDS: i64 = 1_767_225_600;

thread_local! {
    /// `None` on threads that run no simulation.
    static ENTROPY: Cell<Option<u64>> = const { Cell::new(None) };
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static TRACE: Cell<u64> = const { Cell::new(0) };
}

// SAFETY: the signature and the contract are those of the C library's function, which this replaces.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
    let Some(random) = ENTROPY.get().filter(|_| length > 0).map(SeededRandom::new) else {
        // SAFETY: the arguments are the caller's.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize };
    };
    ENTROPY.set(Some(random.next()));
    for offset in 0..length {
        // SAFETY: the caller provides `length` writable bytes.
        unsafe { buffer.add(offset).write(random.next() as u8) };
    }
    length as isize
}

// SAFETY: as for `getrandom`.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> i32 {
    if ENTROPY.get().is_none() {
        // SAFETY: the arguments are the caller's.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as i32 };
    }
    let (tv_sec, tv_nsec) = (START_SECONDS + now().as_secs() as i64, now().subsec_nanos().into());
    // SAFETY: the caller provides a writable `timespec`.
    unsafe { time.write(libc::timespec { tv_sec, tv_nsec }) };
    0
}

/// The time since the start of the simulation.
pub(crate) fn now() -> Duration {
    NOW.get()
}

pub(crate) fn advance(step: Duration) {
    NOW.set(now() + step);
}

/// Adds an event and its time to the hash that two runs of a seed must agree on.
pub(crate) fn trace(event: impl Hash) {
    let mut hasher = DefaultHasher::new();
    (TRACE.get(), now(), event).hash(&mut hasher);
    TRACE.set(hasher.finish());
}

/// Adds a line to the output, which is shown if the seed fails.
pub(crate) fn note(event: impl Display) {
    println!("{:.2?}: {event}", now());
}

/// What a seed's process has printed, with the hash of its trace if it passed.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Outcome {
    pub(crate) has_passed: bool,
    pub(crate) output: String,
}

/// Runs `simulate` in a new process, which starts the calling test again. So all calls of one test must pass the same
/// function. Any panic fails the seed, also that of a task.
pub(crate) fn run(seed: u64, simulate: fn(u64)) -> Outcome {
    if let Some(seed) = number(CHILD_SEED) {
        // The cryptographic library seeds itself once, from the jitter of a real clock.
        control::authority::Authority::create(&[0; 16], START_SECONDS).unwrap();
        // A new thread has not drawn the keys of its hash tables yet.
        std::thread::Builder::new()
            .stack_size(64 << 20)
            .spawn(move || child(seed, simulate))
            .unwrap()
            .join()
            .unwrap();
    }
    let scratch = tempfile::tempdir_in("/dev/shm").unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([std::thread::current().name().unwrap(), "--exact", "--include-ignored", "--nocapture"]);
    command.env(CHILD_SEED, seed.to_string()).current_dir(&scratch).stderr(Stdio::inherit());
    let done = command.output().unwrap();
    let output = String::from_utf8_lossy(&done.stdout);
    // The test runner's remark on a slow test depends on real time.
    let lines = output.split_inclusive('\n').filter(|line| !line.contains("has been running for over"));
    Outcome { has_passed: done.status.success() && output.contains(": trace "), output: lines.collect() }
}

fn child(seed: u64, simulate: fn(u64)) {
    ENTROPY.set(Some(seed));
    std::panic::set_hook(Box::new(|panic| {
        note(panic.payload_as_str().unwrap_or("a panic"));
        panic.location().into_iter().for_each(note);
        std::process::exit(1);
    }));
    if let Ok(filter) = tracing_subscriber::EnvFilter::try_from_default_env() {
        tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).init();
    }
    simulate(seed);
    note(format_args!("trace {:016x}", TRACE.get()));
    std::process::exit(0);
}

/// Asserts that all seeds pass.
pub(crate) fn check(seeds: Range<u64>, simulate: fn(u64)) {
    let is_alone = seeds.end - seeds.start == 1;
    let fails = |seed: &u64| {
        let Outcome { has_passed, output } = run(*seed, simulate);
        println!(
            "seed {seed}: {}",
            if has_passed && !is_alone { output.lines().last().unwrap() } else { &output }
        );
        !has_passed
    };
    assert_eq!(
        Vec::from_iter(seeds.filter(fails)),
        [0; 0],
        "run one with PLEXUS_SEED and the test chosen_seeds"
    );
}

/// Asserts that each seed has the same trace and output in two processes.
pub(crate) fn check_replay(seeds: Range<u64>, simulate: fn(u64)) {
    for seed in seeds {
        let first = run(seed, simulate);
        assert!(first.has_passed, "seed {seed}: {}", first.output);
        assert_eq!(first, run(seed, simulate), "seed {seed}");
    }
}

/// Whether one of 1,000 seeds fails with `symptom`. Starting with one that is known to do so only saves time.
pub(crate) fn finds(symptom: &str, first: u64, simulate: fn(u64)) -> bool {
    let found = (first..first + 1000).find(|seed| run(*seed, simulate).output.contains(symptom));
    found.inspect(|seed| println!("seed {seed} finds it")).is_some()
}

/// `PLEXUS_SEED` is the first seed and `PLEXUS_SEEDS` their number; without them, the seeds are `default`.
pub(crate) fn chosen_seeds(default: Range<u64>) -> Range<u64> {
    let (first, count) =
        number("PLEXUS_SEED").map_or((default.start, default.end - default.start), |first| (first, 1));
    first..first + number("PLEXUS_SEEDS").unwrap_or(count)
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|number| number.parse().unwrap())
}
