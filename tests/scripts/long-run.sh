# shellcheck shell=sh
# The functions of the long runs, which source this file in the repository's root. All runs test the same optimised
# programs with the test programs of `make test`, so two builds serve most of them.

lock=$PWD/target/long-run.lock

# unavailable REASON: ends a run that lacks something which it cannot install. The release check records "not run".
unavailable() {
  echo "not run: $*" >&2
  exit 77
}

# building COMMAND...: runs a command whose time the release check leaves out of the run's duration. Runs that overlap
# take turns, because they install into the same places.
building() {
  began=$(date +%s)
  mkdir -p "${lock%/*}"
  # Without `exit`, dash replaces the subshell by the command, and nothing holds the lock.
  (flock 9 && "$@" 9>&- && exit) 9>"$lock" || return
  [ -z "${PLEXUS_BUILD_TIMES:-}" ] || echo $(($(date +%s) - began)) >>"$PLEXUS_BUILD_TIMES"
}

# build_optimised [OPTION...]: another choice of packages would select other features, and compile most crates again.
# shellcheck disable=SC2120
build_optimised() {
  building cargo build --locked --release -p plexusd -p plexus -p plexus-csi -p plexus-client -p harness "$@"
}

# Builds the optimised programs, unless PLEXUS_PROGRAMS names a directory with programs.
build_programs() {
  building packaging/build-console
  if [ -z "${PLEXUS_PROGRAMS:-}" ]; then
    # shellcheck disable=SC2119
    build_optimised
    PLEXUS_PROGRAMS=${CARGO_TARGET_DIR:-target}/release
  fi
  PLEXUS_PROGRAMS=$(realpath "$PLEXUS_PROGRAMS")
  export PLEXUS_PROGRAMS PLEXUS_E2E_PROGRAMS="$PLEXUS_PROGRAMS"
}

# harness ARGUMENT...: runs one of the checkers.
harness() {
  if [ -x "$PLEXUS_PROGRAMS/harness" ]; then
    "$PLEXUS_PROGRAMS/harness" "$@"
  else
    building tests/scripts/build-tests
    "${CARGO_TARGET_DIR:-target}/debug/harness" "$@"
  fi
}

# cargo_test ARGUMENT...: like `cargo test`, but fails if no test has run, as after a module was renamed.
cargo_test() (
  building cargo test --locked --no-run --quiet "$@"
  output=$(mktemp)
  trap 'rm -f "$output" "$output.failed"' EXIT
  { cargo test --locked "$@" || touch "$output.failed"; } | tee "$output"
  [ ! -e "$output.failed" ] || exit 1
  grep -Eq '^test result: (ok\. )?[1-9][0-9]* passed' "$output" || { echo "no test has run: $*" >&2; exit 1; }
)

# workspace_tests ARGUMENT...: like cargo_test, with the build of `make test`.
workspace_tests() (
  building tests/scripts/build-tests
  RUSTC_WORKSPACE_WRAPPER="$PWD/tests/scripts/compile-and-lint" cargo_test --workspace "$@"
)

# simulations TARGET FILTER...: runs the ignored tests that match, optimised. TARGET is --lib or --test=NAME. The
# choice of packages is always the same, so that one build serves all runs.
simulations() (
  target=$1
  shift
  cargo_test --release -p sim -p drive -p metadata "$target" -- --ignored --nocapture "$@"
)

# e2e_tests FILTER...: runs the ignored tests of tests/e2e that match.
e2e_tests() { workspace_tests --test e2e -- --ignored --nocapture "$@"; }

# system_tests RUN [OPTION...]: runs the tests of tests/system that are marked for a long run.
system_tests() { harness system --long "$@"; }
