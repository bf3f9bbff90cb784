"""fsspec's own tests of a file system, for pytest. test_library.py provides the cluster."""

import uuid

import pytest
from fsspec.tests import abstract
from plexusfs import PlexusFileSystem


class TestPlexus(
    abstract.AbstractCopyTests,
    abstract.AbstractGetTests,
    abstract.AbstractOpenTests,
    abstract.AbstractPipeTests,
    abstract.AbstractPutTests,
    abstract.AbstractFixtures,
):
    @pytest.fixture
    def fs(self) -> PlexusFileSystem:
        return PlexusFileSystem()

    @pytest.fixture
    def fs_path(self) -> str:
        return f"/{uuid.uuid4()}"
