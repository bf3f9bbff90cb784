# shellcheck shell=sh disable=SC2034
# Sourced by the scripts that build for ARCH, which is this machine's architecture by default.
ARCH=${ARCH:-$(uname -m)}
# The prefix of the compiler and binutils, and the command that runs the programs. Both are empty for a native build.
cross='' emulator=''
case $(uname -m):$ARCH in
x86_64:x86_64) architecture=amd64 ;;
aarch64:aarch64) architecture=arm64 ;;
x86_64:aarch64) architecture=arm64 cross=aarch64-linux-gnu- emulator='qemu-aarch64 -L /usr/aarch64-linux-gnu' ;;
*)
  echo "${0##*/}: cannot build for ARCH=$ARCH on $(uname -m): x86_64 builds for x86_64 and aarch64, and aarch64 for itself" >&2
  exit 2
  ;;
esac
