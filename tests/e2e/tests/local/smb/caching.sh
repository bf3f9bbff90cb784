#!/bin/bash
# Runs in the guest: the kernel's cifs and NFS clients cache one directory, and each sees what the other holds back.
# Usage: caching.sh CIFS_OPTIONS NFS_PORT
set -euo pipefail
trap 'echo "failed at line $LINENO"; dmesg | tail -20' ERR

modprobe -a cifs nls_utf8 cmac hmac sha512 gcm ccm ctr ecb
mkdir smb nfs
mount -t cifs "//$HOST/default" smb -o "ip=$HOST,vers=3.1.1,sec=ntlmsspi,iocharset=utf8,$1"
mount -t nfs4 -o "vers=4.2,port=$2,lookupcache=none" "$HOST:/default" nfs

python3 - <<'PYTHON'
import os
import time


def read(path):
    with open(path) as file:
        return file.read()


def eventually(holds):
    """A client drops its read cache a moment after it has acknowledged the break."""
    assert any(holds() or time.sleep(0.1) for _ in range(600))


with open("smb/leased", "wb", buffering=0) as held:
    held.write(b"only in the cache of cifs")
    seen = read("nfs/leased")
    assert seen == "only in the cache of cifs", repr(seen)

assert read("smb/leased") == "only in the cache of cifs"
with open("nfs/leased", "w") as file:
    file.write("changed")
eventually(lambda: read("smb/leased") == "changed")
os.rename("nfs/leased", "nfs/renamed")
eventually(lambda: os.listdir("smb") == ["renamed"])
os.remove("nfs/renamed")

# The server delegates a new file to its writer, whose close then need not wait for the data.
with open("nfs/delegated", "w") as file:
    file.write("written under a delegation")
assert read("smb/delegated") == "written under a delegation"
with open("smb/delegated", "w") as file:
    file.write("recalled")
assert read("nfs/delegated") == "recalled"
PYTHON

umount smb nfs
