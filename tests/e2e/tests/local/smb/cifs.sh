#!/bin/bash
# Runs in the guest: mounts a share twice with the kernel's cifs client, then checks data and locks across the mounts.
# Usage: cifs.sh MOUNT_OPTIONS PASSWORD
set -euo pipefail
trap 'echo "failed at line $LINENO"; dmesg | tail -20' ERR

# A mount drops a cached directory a moment after the other has changed it.
eventually() {
  for _ in {1..300}; do
    "$@" && return
    sleep 0.2
  done
  return 1
}

is_empty() {
  local listing
  listing=$(ls -A "$1") && [ -z "$listing" ]
}

modprobe -a cifs nls_utf8 cmac hmac sha512 gcm ccm ctr ecb
mkdir a b source
# Two connections, so that the client cannot answer for one mount from what it knows of the other.
options="ip=$HOST,iocharset=utf8,nosharesock,actimeo=0,$1"
if mount -t cifs "//$HOST/default" a -o "$options,password=wrong" 2>/dev/null; then
  echo "a wrong password was accepted"
  exit 1
fi
mount -t cifs "//$HOST/default" a -o "$options,password=$2"
mount -t cifs "//$HOST/default" b -o "$options,password=$2"

mkdir -p source/{one,two/Deeper}
for n in {1..20}; do
  printf '%0*d' $((n * n * 200)) "$n" >"source/one/file-$n"
  echo "$n" >"source/two/Deeper/File $n.txt"
done
head -c 3000001 /dev/urandom >source/large
: >source/empty
echo text >'source/Größe: 1?'
tar -cf source.tar source
tar -xf source.tar -C a --no-same-owner
eventually diff -r source b/source
mv a/source/large a/source/empty
eventually cmp source/large b/source/empty

python3 - <<'PYTHON'
import errno
import fcntl


def try_lock(file, start):
    try:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, start)
    except OSError as error:
        assert error.errno in (errno.EACCES, errno.EAGAIN), error
        return False
    return True


with open("a/source/empty", "r+b") as first, open("b/source/empty", "r+b") as second:
    assert try_lock(first, 0)
    assert not try_lock(second, 5), "a conflicting lock was granted"
    assert try_lock(second, 10)
    fcntl.lockf(first, fcntl.LOCK_UN, 10, 0)
    assert try_lock(second, 0), "the unlocked range stays locked"
PYTHON

rm -r a/source
eventually is_empty b
umount a b
