#!/bin/bash
# Usage: job.sh prepare
#        job.sh write|check ROOT WRITER
# `prepare` creates a git repository and a tar archive beside this script. `write` clones, untars and runs fio in
# ROOT/WRITER, and overwrites ROOT/latest. `check` verifies all that, through another protocol.
set -Eeuo pipefail
trap 'echo "job.sh $*: line $LINENO failed: $BASH_COMMAND" >&2' ERR
source=$(dirname "$0")
export HOME=$source GIT_CONFIG_NOSYSTEM=1 LC_ALL=C
# From 8 MiB on, aws-cli uses a multipart upload.
if [ "${3-}" = s3 ]; then size=9m; else size=2m; fi

fio_jobs() {
  local options=(--verify=crc32c --verify_fatal=1 --verify_state_save=0 --ioengine=psync --minimal "$@")
  fio "${options[@]}" --name=sequential --rw=write --bs=1m --size="$size" --end_fsync=1 >/dev/null
  fio "${options[@]}" --name=random --rw=randwrite --bs=4k --size=256k >/dev/null
}

case $1 in
prepare)
  cd "$source"
  printf '[user]\nname = test\nemail = test@localhost\n[safe]\ndirectory = *\n' >.gitconfig
  for n in {1..20}; do
    mkdir -p "tree/d$((n % 3))"
    head -c $((n * n * 300)) /dev/urandom >"tree/d$((n % 3))/file $n"
  done
  : >tree/empty
  tar -cf tree.tar tree
  git init -q -b main --template= repository
  cp -r tree/d1 repository
  git -C repository add .
  git -C repository commit -qm first
  ;;
write)
  mkdir "$2/$3"
  cd "$2/$3"
  git clone -q --no-local --template= "$source/repository" clone
  tar -xf "$source/tree.tar" --no-same-owner
  diff -r "$source/tree" tree
  fio_jobs
  echo "$3" >../latest
  ;;
check)
  cd "$2/$3"
  diff ../latest - <<<"$3"
  git -C clone fsck --full --strict --no-progress
  diff -r -x .git "$source/repository" clone
  diff -r "$source/tree" tree
  fio_jobs --verify_only
  ;;
*) exit 2 ;;
esac
