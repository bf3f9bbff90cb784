//! Audit records of all protocols, in each kind of sink.

use crate::local::old_nfs::client::{Client, TIMEOUT, at};
use crate::local::old_nfs::site::{Site, VERSION3, enter, shell};
use harness::{Cluster, ClusterOptions, Mount};
use nfs_wire::v3::Args;
use serde_json::Value;
use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The records in `file`, each as its fields with spaces between, once `last` is among them.
fn records(file: &Path, last: &str) -> Vec<String> {
    let summary = |line: &str| {
        let record: Value = serde_json::from_str(line).unwrap();
        let fields = ["protocol", "client", "user", "operation", "path", "new_path", "path_hex", "result"];
        fields.iter().filter_map(|field| record[field].as_str()).collect::<Vec<_>>().join(" ")
    };
    let mut all = Vec::new();
    for _ in 0..600 {
        let text = fs::read_to_string(file).unwrap();
        all = text.split_inclusive('\n').filter(|line| line.ends_with('\n')).map(summary).collect();
        if all.iter().any(|record| record == last) {
            return all;
        }
        std::thread::sleep(TIMEOUT / 600);
    }
    panic!("no {last:?} in {all:#?}")
}

#[test]
fn each_change_and_refusal_of_each_protocol_gives_one_record() {
    if !enter() {
        return;
    }
    let mut site = Site::start(&format!("{VERSION3}smb.listen = \"127.0.0.1:445\""));
    let (file, source) = (site.directory.path().join("audit"), site.directory.path().join("source"));
    fs::write(&source, vec![7; 3 << 20]).unwrap();
    let source = source.to_str().unwrap();
    assert!(!site.daemon.plexus(&["audit", "set", "default", "--file", source]).unwrap().status.success());
    site.create_user();
    let key = site.daemon.s3_key("bob", &[]).unwrap();
    let mut client = Client::connect();
    let top = client.mount("/default").unwrap();
    let dir = client.mkdir(&top, "dir", 0o777);
    let old = client.create(&dir, "old", 0o644).unwrap().object.unwrap();
    site.plexus(&format!("audit set default --file {}", file.display()));

    client.write(&old).unwrap();
    client.uid = 7;
    let own = client.create(&dir, "two\nlines\"", 0o400).unwrap().object.unwrap();
    assert_eq!([client.write(&own), client.write(&own), client.write(&old)], [Ok(()), Ok(()), Err(13)]);
    client.nfs::<()>(Args::Remove(at(&dir, "old"))).unwrap();
    // libnfs 4.0.0 cannot write more than 4 KiB with version 4.
    shell(&format!("echo x >{source}.small; nfs-cp {source}.small 'nfs://127.0.0.1/default/four?version=4'"));
    let smb = format!("put {source} dir/a; rename dir/a dir/b; del dir/b; mkdir denied");
    shell(&format!("smbclient //127.0.0.1/default -U alice%secret-word -c '{smb}' || true"));
    let (url, secret) = (format!("http://{}/bucket", site.daemon.s3()), key.secret_key.unwrap());
    let curl =
        format!("curl -fsS --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -u '{}:{secret}'", key.access_key);
    let curl = format!("{curl} -H x-amz-content-sha256:UNSIGNED-PAYLOAD");
    shell(&format!("{curl} -X PUT {url}; {curl} -T {source} {url}/key; curl -s --noproxy '*' {url}/key"));
    let mount = Mount::new(&site.daemon, &site.directory.path().join("fuse")).unwrap();
    fs::create_dir(mount.at.join(OsStr::from_bytes(b"\xff"))).unwrap();
    mount.unmount().unwrap();
    site.plexus("export set /default --access ro");
    assert_eq!(client.write(&own), Err(30));
    assert!(site.daemon.stop().unwrap().success());

    let all = records(&file, "audit_stop");
    for expected in [
        "audit_start",
        "nfs3 127.0.0.1 write /dir/old ok",
        "nfs3 127.0.0.1 create /dir/two\nlines\" ok",
        "nfs3 127.0.0.1 write /dir/two\nlines\" ok",
        "nfs3 127.0.0.1 write /dir/old refused",
        "nfs3 127.0.0.1 remove /dir/old ok",
        "nfs3 127.0.0.1 change refused",
        "nfs4 127.0.0.1 create /four ok",
        "nfs4 127.0.0.1 write /four ok",
        "smb 127.0.0.1 alice create /dir/a ok",
        "smb 127.0.0.1 alice write /dir/a ok",
        "smb 127.0.0.1 alice rename /dir/a /dir/b ok",
        "smb 127.0.0.1 alice remove /dir/b ok",
        "smb 127.0.0.1 alice open /denied refused",
        "s3 127.0.0.1 bob put /buckets/bucket/key ok",
        "s3 127.0.0.1 read /buckets/bucket/key refused",
        "fuse mkdir /\u{fffd} 2fff ok",
    ] {
        assert_eq!(all.iter().filter(|record| *record == expected).count(), 1, "{expected:?} in {all:#?}");
    }
    assert_eq!(all.iter().filter(|record| record.ends_with("refused")).count(), 4, "{all:#?}");
}

#[test]
fn servers_that_are_down_stall_nothing_and_get_the_records_later() {
    if !enter() {
        return;
    }
    let (site, mut client) = (Site::start(VERSION3), Client::connect());
    let top = client.mount("/default").unwrap();
    let made = |name: &str| format!("\"path\":\"/{name}\"");

    site.plexus("audit set default --syslog tcp://127.0.0.1:1514");
    client.mkdir(&top, "tcp", 0o777);
    let stream = TcpListener::bind("127.0.0.1:1514").unwrap().accept().unwrap().0;
    let line = BufReader::new(stream).lines().nth(1).unwrap().unwrap();
    assert!(line.starts_with("<110>1 ") && line.contains(&made("tcp")), "{line}");

    let socket = UdpSocket::bind("127.0.0.1:1514").unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    site.plexus("audit set default --syslog udp://127.0.0.1:1514");
    client.mkdir(&top, "udp", 0o777);
    let mut buffer = [0; 4096];
    socket.recv(&mut buffer).unwrap();
    let length = socket.recv(&mut buffer).unwrap();
    assert!(String::from_utf8_lossy(&buffer[..length]).contains(&made("udp")));

    site.plexus("audit set default --webhook http://127.0.0.1:1515/secret");
    client.mkdir(&top, "hook", 0o777);
    let listed = String::from_utf8(site.daemon.plexus(&["audit", "list"]).unwrap().stdout).unwrap();
    assert!(listed.contains("http://127.0.0.1:1515") && !listed.contains("secret"), "{listed}");
    let listener = TcpListener::bind("127.0.0.1:1515").unwrap();
    // A batch that is refused comes again.
    for (status, must_have_it) in [(500, false), (500, true), (200, true)] {
        let (mut stream, mut request) = (listener.accept().unwrap().0, Vec::new());
        while !request.ends_with(b"}]") {
            let length = stream.read(&mut buffer).unwrap();
            assert!(length > 0);
            request.extend(&buffer[..length]);
        }
        assert!(!must_have_it || String::from_utf8_lossy(&request).contains(&made("hook")));
        write!(stream, "HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").unwrap();
    }
    site.plexus("audit remove default");
    assert!(!site.daemon.plexus(&["audit", "remove", "default"]).unwrap().status.success());
}

#[test]
fn a_cluster_records_the_changes_through_every_node_and_after_a_fail_over() {
    if !enter() {
        return;
    }
    let directory = tempfile::TempDir::new().unwrap();
    let mut options = ClusterOptions::default();
    options.daemon.configuration = "nfs.version3 = \"on\"\nnfs.rpcbind = \"none\"".to_owned();
    let mut cluster = Cluster::start(directory.path(), &options).unwrap();
    let (file, source) = (directory.path().join("audit"), directory.path().join("source"));
    fs::write(&source, "data").unwrap();
    cluster.plexus(1, &["audit", "set", "default", "--file", file.to_str().unwrap()]).unwrap();
    for round in 0..2 {
        for node in cluster.running() {
            let (ip, port) = (cluster.node(node).nfs().ip(), cluster.node(node).nfs().port());
            let url = format!("nfs://{ip}/default/{round}-{node}?nfsport={port}&mountport={port}");
            shell(&format!("nfs-cp {} '{url}'", source.display()));
            records(&file, &format!("nfs3 127.0.0.1 write /{round}-{node} ok"));
        }
        if round == 0 {
            cluster.kill(cluster.owner().unwrap()).unwrap();
        }
    }
}
