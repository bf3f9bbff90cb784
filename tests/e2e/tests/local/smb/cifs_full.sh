#!/bin/bash
# Runs in the guest: fills the drive through the kernel's cifs client, which must keep its connection.
# Usage: cifs_full.sh MOUNT_OPTIONS PASSWORD
set -euo pipefail
trap 'echo "failed at line $LINENO"; dmesg | tail -20' ERR

modprobe -a cifs nls_utf8 cmac hmac sha512 gcm ccm ctr ecb
mkdir a
mount -t cifs "//$HOST/default" a -o "ip=$HOST,iocharset=utf8,$1,password=$2"
if dd if=/dev/zero of=a/file bs=8M count=40 oflag=direct conv=fsync 2>errors; then
  echo "the drive did not fill"
  exit 1
fi
cat errors
grep -q 'No space left' errors
rm a/file
grep '^0 session 0 share reconnects' /proc/fs/cifs/Stats
umount a
