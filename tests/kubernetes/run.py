"""run.py IMAGE: runs scenario.py in isolation with that OCI archive, and checks that the host's settings are unchanged."""

import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
# The kernel changes these writable files by itself.
COUNTERS = re.compile(r"ns_last_pid|perf_event_max_sample_rate|tasks$|procs$|threads$|usage|failcnt|pressure$|peak$")


def host_settings():
    """The sysctls, and the cgroups where a kubelet would act: the roots and this process's own, with their children's names."""
    files, settings = list(Path("/proc/sys").rglob("*")), {}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controller, own = line.split(":", 2)
        root = CGROUPS / controller.removeprefix("name=")
        if (root / "unified").exists():
            root /= "unified"
        files += [*root.glob("*"), *(root / own.lstrip("/")).glob("*")]
    for path in files:
        # Some files can only be written.
        with contextlib.suppress(OSError):
            if path.is_dir():
                settings[path] = "exists"
            elif path.stat().st_mode & 0o200 and not COUNTERS.search(path.name):
                settings[path] = path.read_text()
    return settings


def main(image):
    work = Path(tempfile.mkdtemp(prefix="kubelets-"))
    work.chmod(0o755)
    (work / "images").mkdir()
    shutil.copy(image, work / "images/plexus.tar")
    before = host_settings()
    command = [Path(__file__).with_name("isolate"), work, "catatonit", "--", "python3", "-B", "scripts/scenario.py"]
    status = subprocess.run(command, check=False).returncode
    after = host_settings()
    changed = sorted(it for it in before | after if before.get(it) != after.get(it))
    for path in changed:
        print(f"the host's {path} has changed from {before.get(path)!r} to {after.get(path)!r}", file=sys.stderr)
    if status or changed:
        sys.exit(f"failed: see {work}/logs, and the pods' logs in {work}/node-*/log")
    shutil.rmtree(work)
    print(f"passed, and the host's {len(before)} sysctls and cgroup entries are unchanged")
    if not os.environ.get("CSI_SIDECARS"):
        print("not covered without CSI_SIDECARS: NFS, and the calls of Kubernetes to the driver")


if __name__ == "__main__":
    main(*sys.argv[1:])
