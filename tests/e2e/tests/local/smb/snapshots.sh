#!/bin/bash
# Checks the snapshots "one" and "two" through a mount, in which tree/ was as expected/ when "one" was taken.
# Usage: snapshots.sh make|change|check MOUNT_POINT, or, in a guest: snapshots.sh nfs PORT VERSION
set -euo pipefail
trap 'echo "failed at line $LINENO"' ERR

make_tree() {
  mkdir -p "$1"/{a/deep,b,own/.snapshots}
  seq 400000 >"$1/a/large"
  for n in {1..40}; do seq $((n * 50)) >"$1/a/deep/$n"; done
  echo linked >"$1/b/first"
  ln "$1/b/first" "$1/b/second"
  ln -s ../a/large "$1/b/link"
  echo own >"$1/own/.snapshots/file"
  truncate -s 3M "$1/b/sparse"
}

change_tree() {
  echo changed | dd of=a/large bs=1 seek=100000 conv=notrunc status=none
  echo more >>b/first
  rm a/deep/1? b/link
  mv a/deep b/moved
  chmod 600 b/sparse
  mkdir b/link
  echo new >b/link/new
}

# Prints the error of a command that must fail.
refusal() { ! "$@" 2>&1; }

check() {
  local expected old=.snapshots/one
  expected=$(mktemp -d)
  make_tree "$expected"
  cd "$1/tree"
  diff -r "$expected" $old
  diff -r "$expected/a" a/$old
  diff -r "$expected" ../$old/tree
  diff -r . .snapshots/two
  [ "$(echo .snapshots/*)" = ".snapshots/one .snapshots/two" ]
  [ "$(echo b/link/.snapshots/*)" = b/link/.snapshots/two ]
  [ "$(cat own/.snapshots/*)" = own ]
  [ "$(find . -name .snapshots)" = ./own/.snapshots ]
  [ "$(stat -c %d:%i a/large $old/a/large .snapshots/two/a/large | sort -u | wc -l)" = 3 ]
  [ $old/b/first -ef $old/b/second ]
  # Entering a directory by another path does not move it.
  (cd $old/a/deep && ls "$1/tree/a/$old/deep" >/dev/null && [[ $(readlink /proc/self/cwd) == */tree/$old/a/deep ]])
  refusal cmp a/large $old/a/large | grep -q differ
  refusal touch $old/new | grep -q 'Read-only'
  refusal rm $old/a/large | grep -q 'Read-only'
  refusal chmod 777 $old/a/large | grep -q 'Read-only'
  refusal dd if=/dev/zero of=$old/a/large count=1 conv=notrunc | grep -q 'Read-only'
  refusal mkdir .snapshots/three | grep -q 'Read-only'
  mkdir ../copy
  cp -a $old/a $old/b ../copy
  diff -r "$expected/a" ../copy/a
  [ ../copy/b/first -ef ../copy/b/second ]
  rm -r ../copy "$expected"
}

case $1 in
make) make_tree "$2/tree" ;;
change) cd "$2/tree" && change_tree ;;
check) check "$2" ;;
nfs)
  mkdir /tmp/nfs
  mount -t nfs4 -o "vers=$3,port=$2" "$HOST:/default" /tmp/nfs
  check /tmp/nfs
  ;;
esac
