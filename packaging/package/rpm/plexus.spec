# Packs the tree that packaging/build-packages has staged, unchanged.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

Name: plexus
Version: %{plexus_version}
Release: %{plexus_release}
Summary: Erasure-coded file system and NAS
License: Apache-2.0
Requires(pre): shadow-utils
Requires(post): coreutils
# Newer versions of rpm require a provider for each group in the file list.
Provides: group(plexus)
Recommends: e2fsprogs, krb5-libs, smartmontools
Suggests: fuse3, librdmacm

%description
Plexus serves the same files over NFS, SMB, S3 and FUSE. This package holds
the daemon plexusd and the command line plexus.

%install
cp -a "%{plexus_tree}/." "%{buildroot}"

%pre
getent group plexus >/dev/null || groupadd --system plexus
getent passwd plexus >/dev/null ||
  useradd --system --gid plexus --home-dir /var/lib/plexus --shell /usr/sbin/nologin plexus

%post
# The package does not own this directory, so removal cannot touch it.
[ -e /var/lib/plexus ] || install -d -m 700 -o plexus -g plexus /var/lib/plexus
# Never enables the service, which opens a port to the network.
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi

%preun
if [ "$1" = 0 ]; then
  systemctl --no-reload --quiet disable plexus-heads.service plexusd.service || true
  [ ! -d /run/systemd/system ] || systemctl stop plexus-heads.service plexusd.service plexus-disks.socket || true
fi

%postun
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
  [ "$1" = 0 ] || systemctl try-restart plexus-heads.service plexusd.service || true
fi

%files
%dir %attr(0750, root, plexus) /etc/plexus
%config(noreplace) /etc/plexus/plexus.toml
/usr/bin/plexus
/usr/bin/plexusd
/usr/sbin/mount.plexus
/usr/libexec/plexus
/usr/lib/firewalld/services/plexus.xml
/usr/lib/systemd/system/plexus*
/usr/share/man/man1/*
/usr/share/man/man8/*
/usr/share/bash-completion/completions/plexus
/usr/share/zsh/*/_plexus
/usr/share/fish/vendor_completions.d/plexus.fish
%dir /usr/share/doc/plexus
%license /usr/share/doc/plexus/copyright
%doc /usr/share/doc/plexus/limits.conf
%doc /usr/share/doc/plexus/packages.md
%doc /usr/share/doc/plexus/plexus-*
