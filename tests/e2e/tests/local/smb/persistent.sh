#!/bin/bash
# Runs in the guest: copies random data into a locked file on a continuously available share until /job/stop exists,
# then compares. /job/progress counts the blocks. Usage: persistent.sh SERVER MOUNT_OPTIONS
set -euo pipefail
trap 'echo "failed at line $LINENO"; dmesg | tail -20' ERR

modprobe -a cifs nls_utf8 cmac hmac sha512 gcm ccm ctr ecb
mkdir share
options="ip=$1,vers=3.1.1,sec=ntlmsspi,iocharset=utf8,hard,persistenthandles,echo_interval=10,$2"
mount -t cifs "//$1/always" share -o "$options"

python3 - <<'PYTHON'
import fcntl
import os
import time

with open("source", "wb") as source, open("share/copy", "wb", buffering=0) as copy:
    fcntl.lockf(copy, fcntl.LOCK_EX, 1, 1 << 40)
    blocks = 0
    while not os.path.exists("/job/stop"):
        block = os.urandom(32768)
        source.write(block)
        try:
            written = copy.write(block)
        except ConnectionAbortedError:
            # Linux reports a send on a socket that has just been reset, and only then reconnects.
            written = copy.write(block)
        assert written == len(block)
        blocks += 1
        with open("/job/next", "w") as progress:
            progress.write(str(blocks))
        os.rename("/job/next", "/job/progress")
        time.sleep(0.05)
PYTHON

umount share
mount -t cifs "//$1/always" share -o "$options"
cmp source share/copy
umount share
