//! Objects of many parts, up to the largest: put together, also over a crash, read at both doors, and gone without a trace.

use crate::local::s3::Scene;
use crate::local::s3::one_data_set::Mounted;
use crate::local::s3::programs::{client, script};
use admin::Capacity;
use harness::s3_request::S3Request;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

const SCRIPT: &str = include_str!("../../../../system/s3/huge.py");
/// How often what goes on in the background is looked at.
const LOOK: Duration = Duration::from_millis(100);

/// MiB that the daemon may have more than before: what it has of metadata has a budget of 256.
const MEMORY: u64 = 512;

/// What is put together.
struct Size {
    /// Bytes of the object that parts are copied from.
    source: u64,
    /// Bytes of each part.
    part: u64,
    parts: u64,
    /// Until the daemon is killed that completes the upload.
    pause: Duration,
    /// How long what was removed may take to give its space back.
    patience: Duration,
}

#[test]
#[ignore = "run by the long run slow"]
fn an_object_of_many_parts_is_put_together_and_leaves_nothing() {
    put_together(&Size {
        source: 12 << 20,
        // No whole blocks: they are shared all the same.
        part: (5 << 20) + 13,
        parts: 120,
        pause: Duration::from_millis(100),
        patience: Duration::from_secs(60),
    });
}

#[test]
#[ignore = "takes half an hour, run by the long run largest-object"]
fn the_largest_object_is_put_together_and_leaves_nothing() {
    put_together(&Size {
        source: 5 << 30,
        part: 5 << 30,
        parts: 1024,
        pause: Duration::from_secs(5),
        patience: Duration::from_secs(1200),
    });
}

fn put_together(size: &Size) {
    let drive = format!("{}M", ((size.source * 2) >> 20) + 1024);
    // What is read is kept as long as there is room for it: little, so that what grows is seen.
    let mut scene = Scene::of_drive(&drive, "memory.data = \"64M\"");
    scene.put("/bucket", "");
    let mounted = Mounted::new(&scene);
    let file = script(&scene, "huge.py", SCRIPT);
    let step = |scene: &Scene, arguments: &[&str]| run(&mut program(scene, size, &mounted, &file), arguments);
    step(&scene, &["source"]);
    // The parts of the source are deleted after the reply.
    let before = settled(&scene, size, |now| now.used == size.source);

    // Parts count while they are there, and go with an upload that is given up.
    let upload = step(&scene, &["abandon"]);
    let (used, _) = scene.daemon.files("default").unwrap();
    assert_eq!(used, before.used + size.part * 3 + (8 << 20));
    step(&scene, &["abort", &upload]);
    settled(&scene, size, |now| *now == before);

    // They are joined as they come: little is left to be done.
    let memory = scene.daemon.resident().unwrap();
    step(&scene, &["copy"]);
    step(&scene, &["complete"]);
    step(&scene, &["check"]);
    let most = scene.daemon.most_resident().unwrap().saturating_sub(memory) >> 10;
    eprintln!("the daemon had at most {most} MiB more than before");
    assert!(most < MEMORY);
    must_be_clean(&scene);
    step(&scene, &["remove"]);
    settled(&scene, size, |now| *now == before);

    // A new life of the daemon has joined nothing, and is killed while it does.
    scene.put("/bucket/huge", "old");
    step(&scene, &["copy"]);
    scene.daemon.revive().unwrap();
    let mut completing = program(&scene, size, &mounted, &file);
    let whole = size.part * size.parts;
    let length = |scene: &Scene| {
        let answer = scene.must(S3Request::new("HEAD", "/bucket/huge"));
        answer.header("content-length").unwrap().parse::<u64>().unwrap()
    };
    thread::scope(|scope| {
        let begun = scene.scratch.path().join("completing");
        std::fs::remove_file(&begun).unwrap();
        let completing = scope.spawn(|| run(&mut completing, &["complete"]));
        while !begun.exists() {
            assert!(!completing.is_finished());
            thread::sleep(Duration::from_millis(1));
        }
        thread::sleep(size.pause);
        scene.daemon.revive().unwrap();
        let between = length(&scene);
        assert!([3, whole].contains(&between), "{between} bytes");
        completing.join().unwrap();
    });
    assert_eq!(length(&scene), whole);
    step(&scene, &["check"]);
    step(&scene, &["remove"]);
    settled(&scene, size, |now| *now == before);
    must_be_clean(&scene);
}

fn program(scene: &Scene, size: &Size, mounted: &Mounted, file: &PathBuf) -> Command {
    let mut program = Command::new("python3");
    client(scene, &mut program).arg(file).env("MOUNT", mounted.path(""));
    for (name, value) in [("SOURCE", size.source), ("PART", size.part), ("PARTS", size.parts)] {
        program.env(name, value.to_string());
    }
    program
}

/// Runs a step; what it prints comes back, what it says of itself is passed on.
fn run(program: &mut Command, arguments: &[&str]) -> String {
    let output = program.args(arguments).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{arguments:?}: {said}");
    eprint!("{said}");
    String::from_utf8(output.stdout).unwrap()
}

/// What is in use.
#[derive(PartialEq, Eq, Debug)]
struct InUse {
    /// Bytes of all files.
    used: u64,
    /// Bytes of stripes that files need.
    live: u64,
}

/// What is in use once nothing is on its way any more, and it is what is waited for.
fn settled(scene: &Scene, size: &Size, is_it: impl Fn(&InUse) -> bool) -> InUse {
    let begun = Instant::now();
    loop {
        let Capacity { live, garbage, orphan, .. } = scene.daemon.status().unwrap().capacity;
        let now = InUse { used: scene.daemon.files("default").unwrap().0, live: live.unwrap() };
        if (garbage, orphan) == (Some(0), Some(0)) && is_it(&now) {
            eprintln!("nothing was on its way any more after {:.1} s", begun.elapsed().as_secs_f64());
            return now;
        }
        assert!(begun.elapsed() < size.patience, "{now:?}, {garbage:?} of garbage, {orphan:?} of orphans");
        thread::sleep(LOOK);
    }
}

fn must_be_clean(scene: &Scene) {
    let fsck = scene.daemon.plexus(&["fsck"]).unwrap();
    assert!(fsck.status.success(), "{}", String::from_utf8_lossy(&fsck.stdout));
}
