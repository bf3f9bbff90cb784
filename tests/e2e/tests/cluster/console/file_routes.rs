//! The routes under `/v1/files`, compared with what a FUSE mount sees.

use admin::{FileListing, FileType};
use harness::{Cluster, ClusterOptions, Daemon, DaemonOptions, Mount};
use std::ffi::OsStr;
use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::Path;

struct Routes<'a>(&'a Daemon);

impl Routes<'_> {
    /// Sends the head of a request such as `GET /content?path=..`, which announces `length` bytes.
    fn begin(&self, request: &str, length: usize) -> TcpStream {
        let token = fs::read_to_string(self.0.data().join("admin.token")).unwrap();
        let (method, rest) = request.split_once(' ').unwrap();
        let mut stream = TcpStream::connect(self.0.admin()).unwrap();
        let headers = format!("Host: plexus\r\nConnection: close\r\nAuthorization: Bearer {}", token.trim());
        write!(stream, "{method} /v1/files{rest} HTTP/1.1\r\n{headers}\r\nContent-Length: {length}\r\n\r\n")
            .unwrap();
        stream
    }

    fn send(&self, request: &str, body: &[u8]) -> (u16, Vec<u8>) {
        let mut stream = self.begin(request, body.len());
        stream.write_all(body).unwrap();
        reply(stream)
    }

    fn status(&self, request: &str) -> u16 {
        self.send(request, b"").0
    }

    fn ok(&self, request: &str, body: &[u8]) -> Vec<u8> {
        let (status, reply) = self.send(request, body);
        assert_eq!(status, 200, "{request}: {}", String::from_utf8_lossy(&reply));
        reply
    }

    fn list(&self, query: &str) -> FileListing {
        serde_json::from_slice(&self.ok(&format!("GET ?{query}"), b"")).unwrap()
    }
}

fn reply(mut stream: TcpStream) -> (u16, Vec<u8>) {
    let mut all = Vec::new();
    stream.read_to_end(&mut all).unwrap();
    let body = all.windows(4).position(|it| it == b"\r\n\r\n").unwrap() + 4;
    (String::from_utf8_lossy(&all[9..12]).parse().unwrap(), all.split_off(body))
}

fn uploads_appear_whole_or_not_at_all(routes: &Routes, root: &Path) {
    let content: Vec<u8> = (0..3_200_000u32).map(|n| (n % 251) as u8).collect();
    routes.ok("PUT /content?path=default/big", &content);
    assert!(fs::read(root.join("big")).unwrap() == content);
    assert!(routes.ok("GET /content?path=default/big", b"") == content);
    assert_eq!(routes.status("PUT /content?path=default/big"), 409);

    let mut interrupted = routes.begin("PUT /content?path=default/big&replace=true", 4_000_000);
    interrupted.write_all(&vec![7; 2_500_000]).unwrap();
    interrupted.shutdown(Shutdown::Write).unwrap();
    let _ = interrupted.read_to_end(&mut Vec::new());
    assert!(fs::read(root.join("big")).unwrap() == content);

    routes.ok("POST /copy?path=default/big&to=default/copy", b"");
    routes.ok(&format!("PUT /permissions?path=default/big&mode={}&uid=1234&gid=99", 0o4644), b"");
    routes.ok("PUT /content?path=default/big&replace=true", b"short");
    let replaced = fs::metadata(root.join("big")).unwrap();
    assert_eq!(
        (replaced.len(), replaced.mode() & 0o7777, replaced.uid(), replaced.gid()),
        (5, 0o644, 1234, 99)
    );
    assert!(fs::read(root.join("copy")).unwrap() == content);
    routes.ok("PUT /content?path=default/empty", b"");
    assert_eq!(routes.ok("GET /content?path=default/empty", b""), b"");
}

fn pages_hold_each_name_once(routes: &Routes, root: &Path) {
    routes.ok("POST /directory?path=default/pages", b"");
    // The directory `a` sorts after the file `a.txt`.
    fs::create_dir_all(root.join("pages/a/deep/deeper")).unwrap();
    fs::write(root.join("pages/a/deep/file"), "x").unwrap();
    for name in [&b"a.txt"[..], b"b", b"caf\xe9", b"z"] {
        fs::write(root.join("pages").join(OsStr::from_bytes(name)), name).unwrap();
    }
    let (mut names, mut after) = (Vec::new(), Some(String::new()));
    while let Some(cursor) = after {
        let page = routes.list(&format!("path=default/pages&limit=1&after={}", cursor.replace('\0', "%00")));
        names.extend(page.entries.into_iter().map(|entry| entry.name));
        after = page.next;
    }
    assert_eq!(names, ["a.txt", "a", "b", "caf\0e9", "z"]);
    assert_eq!(routes.ok("GET /content?path=default/pages/caf%00e9", b""), b"caf\xe9");
    assert_eq!(routes.status("POST /rename?path=default/pages/b&to=default/pages/z"), 409);
    routes.ok("POST /rename?path=default/pages/b&to=default/pages/a/b", b"");
    assert_eq!(fs::read(root.join("pages/a/b")).unwrap(), b"b");
}

fn links_and_dots_lead_nowhere(routes: &Routes, root: &Path) {
    symlink("../copy", root.join("pages/to-file")).unwrap();
    symlink("..", root.join("pages/to-root")).unwrap();
    let listed = routes.list("path=default/pages").entries;
    assert_eq!(listed.iter().filter(|entry| entry.kind == FileType::Symlink).count(), 2);
    for request in [
        "GET /content?path=default/pages/to-file",
        "GET /content?path=default/pages/to-root/copy",
        "GET ?path=default/pages/to-root",
        "PUT /content?path=default/pages/to-file&replace=true",
        "PUT /content?path=default/pages/to-root/new",
        "PUT /permissions?path=default/pages/to-file&mode=511",
        "GET ?path=default/pages/..",
        "GET ?path=../default",
        "GET ?path=default/%002e%002e",
        "GET ?path=default/a%00",
        "GET ?path=default&limit=0",
        "GET ?limit=1",
        "GET /content?path=default/pages",
        "PUT /permissions?path=default/copy&mode=4096",
        "DELETE ?path=default&recursive=true",
    ] {
        assert_eq!(routes.status(request), 400, "{request}");
    }
    assert_eq!(routes.status("GET ?path=nowhere"), 404);
    assert_eq!(routes.status("DELETE ?path=default/pages"), 409);
    routes.ok("DELETE ?path=default/pages&recursive=true", b"");
    assert!(!root.join("pages").exists());
    assert!(root.join("copy").exists());
}

fn a_file_is_restored_from_a_snapshot_with_its_holes(routes: &Routes, root: &Path) {
    let file = fs::File::create(root.join("sparse")).unwrap();
    file.write_all_at(b"middle", 5 << 20).unwrap();
    file.set_len(16 << 20).unwrap();
    file.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000_000)).unwrap();
    file.sync_all().unwrap();
    let (content, before) = (fs::read(root.join("sparse")).unwrap(), file.metadata().unwrap());
    drop(file);
    assert!(routes.0.plexus(&["snapshot", "create", "default", "monday"]).unwrap().status.success());
    routes.ok("PUT /content?path=default/sparse&replace=true", b"a mistake");
    routes.ok("POST /copy?path=default/.snapshots/monday/sparse&to=default/sparse&replace=true", b"");
    assert!(fs::read(root.join("sparse")).unwrap() == content);
    let restored = fs::metadata(root.join("sparse")).unwrap();
    assert!(restored.blocks() * 512 < 4 << 20, "{} blocks", restored.blocks());
    assert_eq!(restored.mtime(), before.mtime());
    assert_eq!(routes.status("DELETE ?path=default/.snapshots/monday/sparse"), 409);
}

fn exercise(daemon: &Daemon, root: &Path) {
    uploads_appear_whole_or_not_at_all(&Routes(daemon), root);
    pages_hold_each_name_once(&Routes(daemon), root);
    links_and_dots_lead_nowhere(&Routes(daemon), root);
    a_file_is_restored_from_a_snapshot_with_its_holes(&Routes(daemon), root);
}

#[test]
fn on_a_single_node() {
    let directory = tempfile::tempdir().unwrap();
    let options =
        DaemonOptions { configuration: "drive_size = \"256M\"".to_owned(), ..DaemonOptions::default() };
    let daemon = Daemon::start(directory.path(), &options).unwrap();
    let root = directory.path().join("mount");
    let _mount = Mount::new(&daemon, &root).unwrap();
    exercise(&daemon, &root);
}

#[test]
fn in_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(directory.path(), &ClusterOptions::default()).unwrap();
    let (owner, root) = (cluster.owner().unwrap(), directory.path().join("mount"));
    let _mount = cluster.mount(owner, &root).unwrap();
    exercise(cluster.node(owner % 3 + 1), &root);
}
