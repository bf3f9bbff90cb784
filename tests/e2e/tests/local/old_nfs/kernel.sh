#!/bin/bash
# In the guest: mounts with NFS 3 and 4.0, and runs the part that the argument names.
set -u
step=0

fail() {
  echo "FAILED: $*"
  dmesg | tail -20
  exit 1
}

# Has the test do something on the host.
ask() {
  step=$((step + 1))
  echo "$1" >/job/next && mv /job/next /job/ask-$step
  until [ -e /job/done-$step ]; do sleep 0.1; done
}

attach() { # NAME VERSION SERVER
  mkdir -p "/tmp/$1"
  mount -t nfs -o "vers=$2" "$3:/default" "/tmp/$1" || fail "mount $*"
}

is_locked() {
  said=$(flock --nonblock --conflict-exit-code 9 8 8<>"$1" 2>&1)
  # cifs reports a conflict as EACCES.
  [[ $? = 9 || ($1 = /tmp/smb/* && $said = flock:*"Permission denied") ]] || fail "$1 is not locked: $said"
}

# Waits out a grace period, in which the kernel retries by itself.
hold() { # DESCRIPTOR
  flock --wait 120 "$1" || fail "lock $1"
}

locks() {
  attach 3 3 "$HOST"
  attach 4.0 4.0 "$HOST"
  attach 4.1 4.1 "$HOST"
  chmod 666 /tmp/3/file
  mkdir /tmp/smb
  modprobe -a cifs nls_utf8 cmac hmac sha512 gcm ccm ctr ecb
  mount -i -t cifs -o "ip=$HOST,iocharset=utf8,username=alice,password=secret-word,vers=3.1.1,cache=none" "//$HOST/default" /tmp/smb || fail "mount SMB"
  for holder in 3 4.0 4.1 smb; do
    exec 9<>/tmp/$holder/file
    hold 9
    for other in 3 4.0 4.1 smb; do [ $other = $holder ] || is_locked /tmp/$other/file; done
    ask fuse-is-refused
    flock --unlock 9
    exec 9>&-
  done
  umount /tmp/smb /tmp/4.1

  # Without GRANTED the kernel asks again only after 30 s.
  ask fuse-lock
  is_locked /tmp/4.0/file
  flock --wait 28 8 8<>/tmp/3/file &
  sleep 2
  ask fuse-unlock
  wait $! || fail "the blocked lock was not granted"

  exec 6<>/tmp/3/by-3 7<>/tmp/4.0/by-4.0
  hold 6
  hold 7
  ask restart
  survived 4.1 "$HOST"
}

# The locks on descriptors 6 and 7 still exclude a new client, and can be released.
survived() { # VERSION SERVER
  echo six >&6 || fail "write through NFS 3"
  echo seven >&7 || fail "write through NFS 4.0"
  sync /tmp/3/by-3 /tmp/4.0/by-4.0 || fail sync
  attach other "$1" "$2"
  is_locked /tmp/other/by-3
  is_locked /tmp/other/by-4.0
  exec 6>&- 7>&-
  flock --wait 60 8 8<>/tmp/other/by-3 || fail "the lock of NFS 3 stays"
  flock --wait 60 8 8<>/tmp/other/by-4.0 || fail "the lock of NFS 4.0 stays"
  [ "$(cat /tmp/other/by-3 /tmp/other/by-4.0 | xargs)" = "six seven" ] || fail "data"
  ! dmesg | grep -i 'lost.*lock\|reclaim failed\|failed to reclaim' || fail "a reclaim failed"
}

floating() { # ADDRESS NODE
  attach 3 3 "$1"
  attach 4.0 4.0 "$1"
  exec 6<>/tmp/3/by-3 7<>/tmp/4.0/by-4.0
  hold 6
  hold 7
  ask kill
  survived 3 "$2"
}

everyday() {
  for version in 3 4.0; do
    attach $version $version "$HOST"
    bash /host/everyday.sh /tmp/$version/tree-$version /tmp/scratch-$version 1 || fail "programs over $version"
  done
  # Several pages of a listing, with its dots.
  mkdir /tmp/3/many
  touch /tmp/3/many/{1..1500} || fail "many files"
  umount /tmp/3
  for option in rdirplus nordirplus; do
    attach 3 3,$option "$HOST"
    # shellcheck disable=SC2012 # find hides the dots.
    [ "$(ls -f /tmp/3/many | sort -u | wc -l)" = 1502 ] || fail "listing with $option"
    umount /tmp/3
  done
}

modprobe -a nfsv3 nfsv4
hostname guest 2>/dev/null || echo guest >/proc/sys/kernel/hostname
mount -t tmpfs tmpfs /var/lib/nfs
mkdir -p /var/lib/nfs/sm /var/lib/nfs/sm.bak /run/rpcbind
{ cat /etc/passwd; echo '_rpc:x:101:65534::/:'; } >/tmp/passwd
mount --bind /tmp/passwd /etc/passwd
rpcbind || fail rpcbind
rpc.statd || fail rpc.statd
read -ra part <<<"$1"
"${part[@]}"
