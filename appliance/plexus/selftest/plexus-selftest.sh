#!/bin/sh
# Tries saves, locks, permissions and names on a mounted Plexus share, from macOS or Linux, and writes a report.
# It changes only a new directory in MOUNTPOINT, which it removes, and it sends nothing.
# Exit status: 0 if no check has failed, 1 if one has, 2 if the checks could not start.
# shellcheck disable=SC2317,SC2329 # The checks are called by name.
set -u

stop() { echo "plexus-selftest: $*" >&2; exit 2; }
if [ $# -lt 1 ] || [ $# -gt 2 ] || [ ! -d "$1" ]; then stop "usage: sh plexus-selftest.sh MOUNTPOINT [REPORT]"; fi
share=$(CDPATH='' cd -- "$1" && pwd -P) || stop "cannot enter $1"
report=${2:-plexus-selftest-$(date +%Y%m%d-%H%M%S).txt}
(set -C; : >"$report") 2>/dev/null || stop "cannot create the report $report; it must be a new file"

work='' scratch=''
trap 'rm -rf ${work:+"$work"} ${scratch:+"$scratch"}' EXIT
trap 'exit 2' HUP INT TERM
scratch=$(mktemp -d "${TMPDIR:-/tmp}/plexus-selftest.XXXXXX") || stop "cannot create a temporary directory"
work=$(mktemp -d "$share/plexus-selftest.XXXXXX") || stop "cannot create a directory in $share"
sample=$scratch/sample
dd if=/dev/urandom of="$sample" bs=1024 count=5003 2>/dev/null || stop "cannot write $sample"

passed=0 failed=0 skipped=0
say() { printf '%s\n' "$*"; printf '%s\n' "$*" >>"$report"; }
fail() { echo "$*"; exit 1; }
skip() { echo "$*"; exit 77; }
needs() { command -v "$1" >/dev/null || skip "needs $1"; }
same() { [ "$1" = "$2" ] || fail "expected '$2', got '$1'"; }
holds() { same "$(cat "./$1")" "$2"; }
count() { set -- ./*; if [ -e "$1" ]; then echo $#; else echo 0; fi; }
# Linux's SMB client keeps a closed file open for up to 5 seconds, and meanwhile uses its old times and attributes.
settle() { case $mounted in *'type cifs'* | *'type smb3'*) sleep 7 ;; esac; }

# check TITLE COMMAND...: runs the command in an empty directory. Its first error fails the check.
check() {
  title=$1 directory=$work/$((passed + failed + skipped))
  shift
  (set -e; mkdir "$directory"; cd "$directory"; "$@") >"$scratch/output" 2>&1
  status=$?
  reason=$(tail -n 3 "$scratch/output" | tr '\n' ' ')
  case $status in
    0) passed=$((passed + 1)); say "PASS $title" ;;
    77) skipped=$((skipped + 1)); say "SKIP $title: $reason" ;;
    *) failed=$((failed + 1)); say "FAIL $title: ${reason:-status $status}" ;;
  esac
}

copy() { cp "$sample" file; cmp "$sample" file; }
overwrite() { cp "$sample" file; printf one >file; printf two >>file; holds file onetwo; }
edit() {
  cp "$sample" file; cp "$sample" "$scratch/edited"
  for file in file "$scratch/edited"; do printf change | dd of="$file" bs=1 seek=1048573 conv=notrunc; done
  cmp file "$scratch/edited"
}
replace() { echo old >file; echo new >file.tmp; mv -f file.tmp file; holds file new; same "$(count)" 1; }
swap_directory() {
  mkdir document new; echo old >document/text; echo new >new/text
  mv document old; mv new document; rm -r old
  holds document/text new
}
keep_time() {
  touch -t 200102030405.06 "$sample"; cp -p "$sample" file; settle
  same "$(find file -newer "$sample")$(find "$sample" -newer file)" ''
}
attribute() {
  echo text >file
  if [ "$(uname)" = Darwin ]; then
    xattr -w org.plexus.tag blue file; mv file moved; same "$(xattr -p org.plexus.tag moved)" blue
  else
    needs setfattr
    case $mounted in *vers=3,* | *vers=4.[01],* | *nouser_xattr*) skip "this mount has no extended attributes" ;; esac
    setfattr -n user.tag -v blue file; mv file moved; same "$(getfattr --only-values -n user.tag moved)" blue
  fi
}

exclusive() {
  (set -C; echo first >lock)
  if (set -C; echo second >lock); then fail "the file was created twice"; fi
  holds lock first
}
# lock file|range: a second process is refused while the first has the lock, and gets it afterwards.
lock() {
  needs perl
  cp "$sample" file
  perl - "$1" <<'PERL'
use strict; use Fcntl qw(:DEFAULT :flock);
my $is_range = shift eq "range";
if ($is_range && (length(pack "p", undef) != 8 || $^O !~ /^(linux|darwin)$/)) { print "needs 64-bit Linux or macOS"; exit 77 }
sub take {
  my ($start) = @_;
  open my $file, "+<", "file" or die "open: $!\n";
  my $range = !$is_range ? "" : $^O eq "darwin" ? pack("qqlss", $start, 10, 0, F_WRLCK, 0) : pack("ssx4qqx8", F_WRLCK, 0, $start, 10);
  return ($is_range ? fcntl($file, F_SETLK, $range) : flock($file, LOCK_EX | LOCK_NB)) && $file;
}
sub other_takes { my $pid = fork // die "fork: $!\n"; $pid or exit(take(@_) ? 0 : 1); waitpid $pid, 0; return $? == 0 }
my $held = take(0) or die "lock: $!\n";
other_takes(5) and die "two processes have the lock\n";
!$is_range or other_takes(10) or die "another range cannot be locked\n";
close $held;
for (1 .. 10) { exit 0 if other_takes(5); sleep 1 }
die "the lock was not released\n";
PERL
}

needs_modes() { case $mounted in *smbfs* | *'type cifs'* | *'type smb3'*) skip "the SMB client makes up modes" ;; esac; }
read_only() {
  [ "$(id -u)" != 0 ] || skip "root can write any file"
  echo old >file
  case $mounted in
    *smbfs*) protect='chflags uchg' release='chflags nouchg' ;;
    *) protect='chmod a-w' release='chmod u+w' ;;
  esac
  $protect file; (echo new >file) || true; settle; $release file
  holds file old; echo new >file; holds file new
}
mode() { needs_modes; echo text >file; chmod 640 file; mv file moved; same "$(find moved -perm 640)" moved; }
program() {
  case $mounted in *noexec*) skip "mounted with noexec" ;; esac
  printf '#!/bin/sh\necho ran\n' >program; chmod +x program; same "$(./program)" ran
}
inherit() {
  needs_modes; needs setfacl
  case $mounted in *'type nfs'*) skip "this mount has no POSIX ACLs" ;; esac
  setfacl -d -m u:54321:rw . ; echo text >file
  getfacl -n file | grep -q '^user:54321:rw' || fail "the new file lacks the entry"
}

# name FORMAT: the file can be created, listed, opened by the listed name and deleted. macOS may list another Unicode form.
name() {
  name=$(printf %b "$1")
  echo text >"./$name"; holds "$name" text; holds ./* text
  [ "$(uname)" = Darwin ] || same "$(printf %s ./*)" "./$name"
  rm "./$name"; same "$(count)" 0
}
distinct() { echo one >kir; echo two >"$(printf 'k\304\261r')"; holds kir one; same "$(count)" 2; }
change_case() { echo text >report; mv report between; mv between Report; same "$(echo ./*)" ./Report; }
deep() { part=$(printf %0100d 0); mkdir -p "$part/$part/$part"; echo text >"$part/$part/$part/file"; holds "$part/$part/$part/file" text; }
many() { n=0; while [ "$n" -lt 200 ]; do n=$((n + 1)); : >"file $n"; done; same "$(count)" 200; }
remove() { cd /; rm -rf "$work"; [ ! -e "$work" ]; }

mounted=$(mount | grep -F " on $(df -P "$share" | sed -n '2s/^.*[%-]  *\//\//p') " | tail -n 1)
say "Plexus @RELEASE@ selftest (sh), $(date -u '+%Y-%m-%d %H:%M:%S') UTC"
say "client: $(uname -srm) $(sw_vers -productVersion 2>/dev/null)"
say "user: $(id)"
say "directory: $share"
say "mount: ${mounted:-unknown}"

check 'saves: copy 5 MB and compare' copy
check 'saves: overwrite and append' overwrite
check 'saves: edit in place' edit
check 'saves: replace by a temporary file' replace
check 'saves: replace a package directory' swap_directory
check 'saves: a copy keeps its time' keep_time
check 'saves: an extended attribute survives a rename' attribute
check 'locks: a lock file is created once' exclusive
check 'locks: a whole file' lock file
check 'locks: a byte range' lock range
check 'permissions: a read-only file refuses writes' read_only
check 'permissions: a mode is kept' mode
check 'permissions: a program runs' program
check 'permissions: a new file inherits an ACL entry' inherit
check 'names: spaces and punctuation' name "Q1 (final) #2 & Ann's 50%.txt"
check 'names: composed accents' name 'M\0303\0274ller'
check 'names: decomposed accents' name 'Mu\0314\0210ller'
check 'names: Japanese and emoji' name '\0346\0227\0245\0346\0234\0254\0360\0237\0223\0201'
check 'names: characters that Windows reserves' name 'a:b?c'
check 'names: a final period' name 'Inc.'
check 'names: 255 characters' name "$(printf %0255d 0)"
check 'names: a dotless i is not an i' distinct
check 'names: case is kept' change_case
check 'names: a path of 300 characters' deep
check 'names: 200 files are listed' many
check 'saves: delete a tree' remove

say "$passed passed, $failed failed, $skipped skipped"
echo "The report is in $report"
exit $((failed > 0))
