"""Puts the shared library into the wheel: the file that PLEXUS_LIBRARY names, or else one that cargo builds."""

import json
import os
import platform
import re
import shutil
import subprocess
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

NAME = "libplexus_client.so"
# The libraries of glibc and GCC that a manylinux wheel may need.
SYSTEM_LIBRARY = re.compile(r"(libc|libm|libdl|librt|libutil|libpthread|libgcc_s|ld-linux[\w-]*)\.so\.\d+")
# The oldest glibc 2.x that Rust supports, and that pip knows on every architecture.
GLIBC_MINOR_MIN = 17
# The versions that have no number, with the glibc 2.x that introduced each.
GLIBC_FEATURES = {"ABI_DT_RELR": 36}


def build(directory: str) -> str:
    if not shutil.which("cargo"):
        raise SystemExit("plexusfs is compiled with cargo, which is not installed; see https://rustup.rs")
    command = ["cargo", "build", "--locked", "--release", "--message-format=json-render-diagnostics"]
    messages = subprocess.check_output(command, cwd=directory).splitlines()
    files: list[str] = [file for line in messages for file in json.loads(line).get("filenames", [])]
    return next(file for file in files if file.endswith(NAME))


def platform_tag(library: str, machine: str) -> str:
    """Names the oldest glibc that can load the library. A library with other needs, such as musl, gets `linux`."""
    command = ["readelf", "--wide", "--dynamic", "--version-info", library]
    report = subprocess.check_output(command, text=True, env={**os.environ, "LC_ALL": "C"})
    needed = re.findall(r"\(NEEDED\).*\[(.*)\]", report)
    versions = re.findall(r"Name: GLIBC_(\S+)", report)
    minors = [int(it.split(".")[1]) if it.startswith("2.") else GLIBC_FEATURES.get(it, 0) for it in versions]
    if not minors or not all(minors) or not all(map(SYSTEM_LIBRARY.fullmatch, needed)):
        return f"linux_{machine}"
    return f"manylinux_2_{max(GLIBC_MINOR_MIN, *minors)}_{machine}"


class LibraryHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        library = os.environ.get("PLEXUS_LIBRARY") or build(self.root)
        build_data["force_include"][library] = f"plexusfs/{NAME}"
        machine = os.environ.get("PLEXUS_LIBRARY_ARCH") or platform.machine()
        build_data.update(pure_python=False, tag=f"py3-none-{platform_tag(library, machine)}")
