#!/bin/bash
# In the guest of test_kerberos_kernel.py: mounts with each version and flavor, through rpc.gssd.
set -u
port=$(cat /job/port) server=nas.example.test

fail() {
  echo "FAILED: $*"
  tail -20 /tmp/gssd.log
  dmesg | tail -20
  exit 1
}

as() { setpriv --reuid "$1" --regid "$1" --clear-groups bash -c "$2"; }

attach() { # VERSION OPTIONS
  local more=
  [ "$1" != 3 ] || more=,nolock,mountport=$port,mountproto=tcp
  mount -t nfs -o "vers=$1,retry=0,proto=tcp,port=$port$more$2" $server:/secure /mnt
}

# Has the test do something on the host.
ask() {
  touch "/job/ask-$1"
  until [ -e "/job/done-$1" ]; do sleep 0.1; done
}

cp -a /etc /tmp/etc && mount --bind /tmp/etc /etc
mount -t tmpfs tmpfs /var/lib/nfs
hostname client.example.test
echo "$HOST $server" >>/etc/hosts
cp /job/krb5.conf /job/krb5.keytab /etc
printf '[General]\nDomain = example.test\n' >/etc/idmapd.conf
# The server has other ids for these users.
for user in ann:3001 bob:3002; do
  echo "${user%:*}:x:${user#*:}:${user#*:}::/tmp:/bin/bash" >>/etc/passwd
  echo "${user%:*}:x:${user#*:}:" >>/etc/group
  install -m 600 -o "${user#*:}" "/job/${user%:*}.ccache" "/tmp/krb5cc_${user#*:}"
done
modprobe -a nfsv3 nfsv4 rpcsec_gss_krb5 cts cbc hmac
mkdir /run/rpc_pipefs
mount -t rpc_pipefs none /run/rpc_pipefs
rpc.gssd -f -v -p /run/rpc_pipefs >/tmp/gssd.log 2>&1 &
head -c 3000001 /dev/urandom >/tmp/data

for version in 3 4.0 4.1 4.2; do
  said=$(attach $version ,sec=sys 2>&1) && fail "AUTH_SYS is accepted with $version"
  [[ $said = *"access denied"* || $said = *"not permitted"* ]] || fail "AUTH_SYS with $version: $said"
  for sec in krb5 krb5i krb5p; do
    file=/mnt/$version-$sec owner=ann:ann
    [ $version != 3 ] || owner=2001:2001
    attach $version ,sec=$sec || fail "mount $version $sec"
    as 3001 "umask 077 && cp /tmp/data $file && flock $file true && ls -l /mnt >/dev/null" || fail "write $file"
    echo 3 >/proc/sys/vm/drop_caches
    as 3001 "cmp /tmp/data $file" || fail "read $file"
    seen=$(as 3002 "stat -c %$([ $version = 3 ] && echo u:%g || echo U:%G) $file")
    [ "$seen" = $owner ] || fail "the owner of $file is $seen"
    ! as 3002 "cat $file" >/dev/null 2>&1 || fail "bob reads $file"
    ! as 1000 "ls /mnt" >/dev/null 2>&1 || fail "a user without a ticket lists /mnt"
    [ $version = 3 ] || as 3001 "chgrp ann $file" || fail "chgrp $file"
    umount /mnt
    echo "passed: $version $sec"
  done
  attach $version "" || fail "negotiate with $version"
  as 3001 "ls /mnt/ >/dev/null" || fail "list with $version"
  grep -q ' /mnt .*sec=krb5p' /proc/mounts || fail "negotiated $(grep /mnt /proc/mounts)"
  umount /mnt
done

attach 4.2 ,sec=krb5p || fail "mount"
as 3001 "echo old >/mnt/shared" || fail "create"
umount /mnt
attach 4.2 ,sec=krb5p || fail "mount"
as 3001 "exec 9</mnt/shared && cat <&9 >/dev/null && touch /tmp/open && sleep 600" &
until [ -e /tmp/open ]; do sleep 0.1; done
ask change
[ "$(as 3001 "cat /mnt/shared")" = new ] || fail "a change by another client is not seen"
grep -q 'DELEGRETURN: [1-9]' /proc/self/mountstats || fail "no delegation was recalled"
ask restart
as 3001 "echo more >>/mnt/shared && sync /mnt/shared" || fail "write after a restart"
echo "passed: recall and restart"
