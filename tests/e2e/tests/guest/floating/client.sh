#!/bin/bash
# In the guest: locks a file through each address in the arguments and appends numbers to it. The test sends
# steps as /job/step-N; each names a node's fixed address, through which a second NFS client looks at the files.
addresses=("$@")

fail() {
  echo "FAILED: $*"
  dmesg | tail -20
  touch /tmp/failed
  exit 1
}

# Linux fails the writes under a lock that it could not reclaim.
writer() {
  local file=/tmp/$1/$1/file count=0
  # With several owners, top-level directories belong to different ones.
  mkdir "/tmp/$1/$1" || fail "mkdir for $file"
  exec 9>>"$file" || fail "open $file"
  flock 9 || fail "lock $file"
  until [ -e /tmp/stop ]; do
    count=$((count + 1))
    echo $count >&9 || fail "write $count to $file"
    sync "$file" || fail "sync $count to $file"
    echo $count >>"/tmp/$1.written"
    sleep 0.2
  done
}

pause() {
  [ ! -e /tmp/failed ] || exit 1
  sleep 0.2
}

attach() {
  mkdir -p "/tmp/$2"
  mount -t nfs4 -o vers=4.2 "$1:/default" "/tmp/$2" || fail "mount $1"
}

for address in "${addresses[@]}"; do
  attach "$address" "$address"
  touch "/tmp/$address.written"
  writer "$address" &
done

for ((step = 1; ; step++)); do
  until [ -e /job/step-$step ]; do pause; done
  read -r action node </job/step-$step
  [ "$action" = check ] || break
  for address in "${addresses[@]}"; do
    wanted=$(($(wc -l <"/tmp/$address.written") + 3))
    until [ "$(wc -l <"/tmp/$address.written")" -ge $wanted ]; do pause; done
    echo "step $step: $address goes on at $SECONDS s"
  done
  attach "$node" other
  for address in "${addresses[@]}"; do
    flock --nonblock --conflict-exit-code 9 8 8>>"/tmp/other/$address/file"
    [ $? = 9 ] || fail "the file of $address is not locked"
  done
  umount /tmp/other || fail "umount $node"
  touch /job/done-$step
done

touch /tmp/stop
wait
pause
attach "$node" other
for address in "${addresses[@]}"; do
  cmp "/tmp/$address.written" "/tmp/other/$address/file" || fail "the file of $address differs"
  flock --wait 60 8 8>>"/tmp/other/$address/file" || fail "the file of $address stays locked"
done
! dmesg | grep -i 'lost.*lock\|reclaim failed'
