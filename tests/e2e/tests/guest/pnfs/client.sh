#!/bin/bash
# In the guest: runs the command $2, mounts the address $1, and writes and verifies files until /job/stop exists.
# After the first use of a layout, each round in which no server has refused a write creates /job/round-N.
set -euo pipefail
trap 'echo "FAILED in line $LINENO"; dmesg | tail -20' ERR
eval "$2"
mkdir /tmp/mount /tmp/plain /tmp/expected

# The nodes publish their addresses shortly after the cluster has formed.
while :; do
  mount -t nfs4 -o vers=4.2 "$1:/default" /tmp/mount
  if grep -q pnfs=LAYOUT_FLEX_FILES /proc/self/mountstats; then break; fi
  umount /tmp/mount
  sleep 1
done

# Large direct writes, then small buffered ones over them, then reads that pass the page cache.
work() {
  local file=/tmp/mount/$1 expected=/tmp/expected/$1
  head -c 2M /dev/urandom >"$expected"
  truncate -s 2M "$file"
  dd if="$expected" of="$file" bs=1M oflag=direct conv=notrunc status=none
  dd if=/dev/urandom of="$expected" bs=4k count=9 conv=notrunc status=none
  dd if="$expected" of="$file" bs=4k count=9 conv=notrunc,fsync status=none
  dd if="$file" bs=1M iflag=direct status=none | cmp - "$expected"
}

failed_writes() { gawk '$1 == "WRITE:" { print $10 }' /proc/self/mountstats; }

rounds=0
for ((number = 1; ; number++)); do
  failed=$(failed_writes)
  work "a$number" &
  other=$!
  work "b$number"
  wait $other
  # An older file is read through other data servers before it makes room.
  if [ $number -gt 4 ]; then
    for old in {a,b}$((number - 4)); do
      dd if="/tmp/mount/$old" bs=1M iflag=direct status=none | cmp - "/tmp/expected/$old"
      rm "/tmp/mount/$old" "/tmp/expected/$old"
    done
  fi
  if grep -q 'GETDEVICEINFO: [1-9]' /proc/self/mountstats && [ "$(failed_writes)" = "$failed" ]; then
    rounds=$((rounds + 1))
    touch /job/round-$rounds
  fi
  if [ -e /job/stop ] && [ $rounds -ge 3 ]; then break; fi
done

grep 'LAYOUT\|GETDEVICEINFO' /proc/self/mountstats
umount /tmp/mount
mount -t nfs4 -o vers=4.0 "$1:/default" /tmp/plain
for expected in /tmp/expected/*; do
  cmp "$expected" "/tmp/plain/${expected##*/}"
done
