"""The actions that a step can draw. Importing a module registers its actions in `step.ACTIONS`."""

from . import (
    access,
    disasters,
    files,
    hardware,
    imports,
    replication,
    settings,
    snapshots,
    space,
    stale_clients,
    stores,
)

__all__ = [
    "access",
    "disasters",
    "files",
    "hardware",
    "imports",
    "replication",
    "settings",
    "snapshots",
    "space",
    "stale_clients",
    "stores",
]
