"""Puts the shared library into the wheel: the file that PLEXUS_LIBRARY names, or else one that cargo builds."""

import json
import os
import platform
import shutil
import subprocess
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

NAME = "libplexus_client.so"


def build(directory: str) -> str:
    if not shutil.which("cargo"):
        raise SystemExit("plexusfs is compiled with cargo, which is not installed; see https://rustup.rs")
    command = ["cargo", "build", "--locked", "--release", "--message-format=json-render-diagnostics"]
    messages = subprocess.check_output(command, cwd=directory).splitlines()
    files: list[str] = [file for line in messages for file in json.loads(line).get("filenames", [])]
    return next(file for file in files if file.endswith(NAME))


class LibraryHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        library = os.environ.get("PLEXUS_LIBRARY") or build(self.root)
        build_data["force_include"][library] = f"plexusfs/{NAME}"
        machine = os.environ.get("PLEXUS_LIBRARY_ARCH") or platform.machine()
        build_data.update(pure_python=False, tag=f"py3-none-linux_{machine}")
