//! libnfs, `showmount` and `rpcinfo`.

use crate::local::old_nfs::site::{Site, VERSION3, command, enter, shell};

#[test]
fn libnfs_and_showmount_find_the_server_through_its_own_rpcbind() {
    if !enter() {
        return;
    }
    let site = Site::start(VERSION3);
    site.plexus("export set /hidden --filesystem default --client 192.0.2.1");
    let source = site.directory.path().join("source").display().to_string();
    // With version 4, libnfs 4.0.0 fails to encode a WRITE of more than 4 KiB.
    for (writer, reader, lines) in [(3, 4, 500_000), (4, 3, 500)] {
        shell(&format!("seq {lines} >{source}"));
        let url = |version| format!("'nfs://127.0.0.1/default/by-{writer}?version={version}'");
        shell(&format!("nfs-cp {source} {} && nfs-cat {} | cmp - {source}", url(writer), url(reader)));
    }
    let listing = shell("nfs-ls nfs://127.0.0.1/default");
    assert!(listing.contains("by-3") && listing.contains("by-4"), "{listing}");
    let exports = shell("showmount -e 127.0.0.1");
    assert!(exports.contains("/default 127.0.0.0/8") && !exports.contains("hidden"), "{exports}");
    assert!(shell("showmount -a 127.0.0.1").contains("127.0.0.1:/default"));
    assert!(shell("rpcinfo -p 127.0.0.1").contains("nlockmgr"));
    shell(
        "rpcinfo -T tcp 127.0.0.1 nfs 3 && rpcinfo -T udp 127.0.0.1 nlockmgr 4 && rpcinfo -u 127.0.0.1 status 1",
    );
}

#[test]
fn version_3_is_off_by_default() {
    if !enter() {
        return;
    }
    let _site = Site::start("nfs.listen = \"127.0.0.1:2049\"");
    shell("nfs-ls 'nfs://127.0.0.1/default?version=4'");
    shell("! nfs-ls 'nfs://127.0.0.1/default?version=3&nfsport=2049&mountport=2049'");
    assert!(shell("! rpcinfo -a 127.0.0.1.8.1 -T tcp nfs 3").contains("low version = 4"));
    assert_eq!(shell("ss -Hlnu; ss -Hlnt sport = 111"), "");
}

#[test]
#[ignore = "run by the long run old-nfs: rpcbind needs root"]
fn the_daemon_registers_with_a_running_rpcbind() {
    if !enter() {
        return;
    }
    struct Rpcbind(std::process::Child);
    impl Drop for Rpcbind {
        fn drop(&mut self) {
            self.0.kill().and_then(|()| self.0.wait()).unwrap();
        }
    }
    // The unpacked program lacks the user that its package would create.
    shell(
        "mkdir /run/rpcbind && cp /etc/passwd /run && echo _rpc:x:65534:65534::/:/bin/false >>/run/passwd
        mount --bind /run/passwd /etc/passwd",
    );
    let _rpcbind = Rpcbind(command("rpcbind").arg("-f").spawn().unwrap());
    shell("timeout 60 sh -c 'until rpcinfo -p 127.0.0.1; do sleep 0.1; done'");
    // A killed daemon leaves its entries, here with another port.
    drop(Site::start("nfs.version3 = \"on\""));
    let mut site = Site::start(VERSION3);
    shell("nfs-ls nfs://127.0.0.1/default && showmount -e 127.0.0.1");
    assert!(site.daemon.stop().unwrap().success());
    assert!(!shell("rpcinfo -p 127.0.0.1").contains("nfs"));
}
