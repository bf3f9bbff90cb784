#!/bin/bash
# Runs in the guest: mounts through NFS and cifs, then runs job.sh once for each line from the test's port.
# Usage: guest.sh TEST_PORT NFS_PORT CIFS_OPTIONS
set -euo pipefail
trap 'echo "failed at line $LINENO"; dmesg | tail -20' ERR

exec 3<>"/dev/tcp/$HOST/$1"
modprobe -a nfsv4 cifs nls_utf8 cmac hmac sha512 gcm ccm ctr ecb
mkdir /tmp/nfs /tmp/cifs
mount -t nfs4 -o "vers=4.2,port=$2" "$HOST:/default" /tmp/nfs
mount -t cifs -o "ip=$HOST,iocharset=utf8,vers=3.1.1,$3" "//$HOST/default" /tmp/cifs
while read -r step protocol writer <&3; do
  bash /host/job.sh "$step" "/tmp/$protocol/buckets/job" "$writer" 2>&1
  echo ok >&3
done
umount /tmp/nfs /tmp/cifs
