"""The fixtures that pytest loads when this package is installed."""

from collections.abc import Iterator

import pytest

from waybill.testing import Mesh


@pytest.fixture
def waybill_mesh() -> Iterator[Mesh]:
    """A real, empty mesh that every `waybill.App` uses during the test. `serve(app)` runs an app's handlers."""
    with Mesh() as mesh:
        yield mesh
