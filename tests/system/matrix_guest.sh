#!/bin/bash
# In the guest of test_matrix.py: mounts with the kernel's cifs and NFS clients, and runs an agent in each mount as
# root and another as the user dan.
set -eu
read -r smb nfs test </job/ports
modprobe -a cifs nls_utf8 cmac hmac sha512 gcm ccm ctr ecb nfsv4
mkdir smb smb-dan nfs
options="ip=$HOST,port=$smb,vers=3.1.1,sec=ntlmsspi,iocharset=utf8,nosharesock,noperm,actimeo=0"
PASSWORD=$(cat /job/password)
mount -t cifs "//$HOST/default" smb -o "$options,username=ann,password=$PASSWORD"
mount -t cifs "//$HOST/default" smb-dan -o "$options,username=dan,password=$PASSWORD"
mount -t nfs4 "$HOST:/default" nfs -o "vers=4.2,port=$nfs,actimeo=0,lookupcache=none"
python3 /job/matrix_agent.py smb/matrix "$HOST" "$test" smb 0 &
python3 /job/matrix_agent.py nfs/matrix "$HOST" "$test" nfs 0 &
python3 /job/matrix_agent.py smb-dan/matrix "$HOST" "$test" smb-dan 1 &
python3 /job/matrix_agent.py nfs/matrix "$HOST" "$test" nfs-dan 1 &
wait
