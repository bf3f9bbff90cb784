"""An fsspec file system for Plexus clusters that needs no mount."""

import fsspec

from ._filesystem import PlexusFileSystem

__all__ = ["PlexusFileSystem"]

fsspec.register_implementation("plexus", PlexusFileSystem, clobber=True)
