//! Directories delegated to a kernel that asks for them: Linux 6.19 or newer, from `tests/guest/build --newest`.

use super::*;

const LEASES: &str = "nfs.lease = 20\nnfs.grace = 40";

impl Site {
    fn list(&mut self, dir: &str) -> String {
        self.nfs(&format!("' '.join(sorted(os.listdir('{dir}')))"))
    }

    /// How many questions the guest has for something.
    fn asked(&mut self, what: &str) -> u64 {
        self.nfs(&format!("-total() + ({what}, total())[1]")).parse().unwrap()
    }

    /// Makes a directory with the file `old`, which the guest lists without asking from then on.
    fn delegate(&mut self, dir: &str) {
        fs::create_dir(self.here(dir)).unwrap();
        fs::write(self.here(dir).join("old"), "").unwrap();
        for _ in 0..2 {
            assert_eq!(self.list(dir), "old");
        }
        let asked = self.asked(&format!("[os.listdir('{dir}') for _ in range(100)]"));
        assert!(asked <= 5, "{dir} is not delegated: {asked} questions");
    }
}

#[test]
#[ignore = "needs the newest guest, run by the long run newest-kernel"]
fn changes_from_anywhere_are_seen_at_once() {
    for minor in [1, 2] {
        let mut site = Site::with(&Guest::qemu(), minor, LEASES);
        site.delegate("made");
        fs::write(site.here("made/new"), "").unwrap();
        assert_eq!(site.list("made"), "new old");

        site.delegate("renamed");
        fs::rename(site.here("renamed/old"), site.here("renamed/new")).unwrap();
        assert_eq!([site.list("renamed"), site.nfs("read('renamed/old')")], ["new", "ENOENT"]);

        site.delegate("written");
        assert_eq!(site.nfs("read('written/old')"), "");
        fs::write(site.here("written/old"), "new").unwrap();
        assert_eq!(site.nfs("read('written/old')"), "new");

        // The same client, with caches of its own.
        let port = site.daemon.nfs().port();
        let mount = format!("mount -t nfs4 -o vers=4.{minor},port={port},nosharecache $HOST:/default /mnt");
        assert_eq!(site.nfs(&format!("os.system('{mount}')")), "0");
        site.delegate("twice");
        assert_eq!(site.list("/mnt/twice"), "old");
        let begun = Instant::now();
        assert_eq!(site.nfs("write('/mnt/twice/new', '')"), "None");
        assert!(begun.elapsed() < Duration::from_secs(10), "it was not given back");
        assert_eq!(site.list("twice"), "new old");
    }
}

#[test]
#[ignore = "needs the newest guest, run by the long run newest-kernel"]
fn what_was_made_just_before_the_client_asks_for_the_directory_is_seen() {
    let mut site = Site::with(&Guest::qemu(), 2, LEASES);
    fs::create_dir(site.here("d")).unwrap();
    assert_eq!(site.nfs("os.path.exists('d/new')"), "False");
    fs::write(site.here("d/new"), "").unwrap();
    assert_eq!(site.nfs("os.close(os.open('d', os.O_DIRECTORY))"), "None");
    assert_eq!(site.nfs("os.path.exists('d/new')"), "True");
}

#[test]
#[ignore = "needs the newest guest, run by the long run newest-kernel"]
fn a_holder_that_has_nothing_open_is_waited_for_after_a_kill() {
    let mut site = Site::with(&Guest::qemu(), 2, LEASES);
    site.delegate("d");
    site.daemon.kill().unwrap();
    site.daemon.revive().unwrap();
    let begun = Instant::now();
    fs::create_dir(site.here("d/new")).unwrap();
    println!("{} ms until it could be changed", begun.elapsed().as_millis());
    assert_eq!(site.list("d"), "new old");
}

#[test]
#[ignore = "needs the newest guest, run by the long run newest-kernel"]
fn a_tree_is_walked_again_with_few_questions() {
    let mut site = Site::with(&Guest::qemu(), 2, LEASES);
    let [without, with] = ["N", "Y"].map(|asks| {
        for number in 0..100 {
            fs::create_dir_all(site.here(&format!("{asks}/{}/{number}", number / 10))).unwrap();
        }
        let set = format!("write('/sys/module/nfsv4/parameters/directory_delegations', '{asks}')");
        assert_eq!(site.nfs(&set), "None");
        [(); 4].map(|()| site.asked(&format!("list(os.walk('{asks}'))")))
    });
    println!("111 directories, walked four times: {with:?} questions, {without:?} without delegations");
    assert!(with[3] * 5 < without[3]);
}

#[test]
#[ignore = "needs the newest guest, run by the long run newest-kernel"]
fn a_busy_directory_below_one_that_rests_is_listed_as_it_is() {
    let mut site = Site::with(&Guest::qemu(), 2, LEASES);
    fs::create_dir_all(site.here("rests/busy")).unwrap();
    for _ in 0..3 {
        assert_eq!(site.nfs("os.close(os.open('rests', os.O_DIRECTORY))"), "None");
    }
    assert_eq!(site.nfs("os.path.isdir('rests/busy')"), "True");
    for (name, all) in [("a", "a"), ("b", "a b"), ("c", "a b c"), ("d", "a b c d")] {
        fs::write(site.here("rests/busy").join(name), "").unwrap();
        assert_eq!([site.list("rests/busy"), site.list("rests/busy")], [all; 2]);
    }
}
