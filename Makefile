# Entry points for people; everything else is cargo.

.PHONY: help run build test test-full release-check soak bench packages iso

help:
	@echo "make run             install what is missing, build quickly, start plexusd on ./plexus-data"
	@echo "make build           install what is missing, build the optimised programs in target/release"
	@echo "make test            install what is missing, run every check; as root, or with sudo"
	@echo "make test-full       list the long runs; PART=power-cuts runs one"
	@echo "make release-check   all long runs that have yet to pass on this code; as root; PART=crashes SINCE=COMMIT"
	@echo "make soak            all features together, with faults; as root; TIME=45m SEED=1 PROGRAMS=DIR SOAK=--help"
	@echo "make bench           numbers, beside other file systems; as root; BENCH=--quick for a look"
	@echo "make packages        debs, RPMs, an OCI image and the client library in ./dist; SIGNING_KEY=FILE signs them, and the ISO"
	@echo "                     ARCH=aarch64 builds them for ARM on x86-64"
	@echo "make iso             the installer ./dist/plexus.iso; as root, on Debian"

build:
	@programs=$$(packaging/build-programs release) && echo "plexusd and plexus are in $$programs"

run:
	@exec packaging/run-here

test:
	@tests/scripts/test

test-full:
	@tests/scripts/test-full "$(PART)"

release-check:
	@python3 -uB tests/release/check.py $(if $(SINCE),--since $(SINCE)) $(if $(JOBS),--jobs $(JOBS)) $(PART)

soak:
	@$(if $(PROGRAMS),PLEXUS_PROGRAMS="$(PROGRAMS)") tests/scripts/soak $(if $(TIME),--time $(TIME)) $(if $(SEED),--seed $(SEED)) $(SOAK)

bench:
	@packaging/prepare build bench $(if $(shell command -v apt-get),guest)
	@tests/scripts/bench $(BENCH)

packages:
	@packaging/build-dist

iso: packages
	@[ "$${ARCH:-$$(uname -m)}" = x86_64 ] || { echo "the ISO is for x86-64 only" >&2; exit 2; }
	@packaging/prepare iso
	@packaging/build-iso "$$(ls -t dist/plexus_*_amd64.deb | head -n 1)" dist/plexus.iso
