"""Gives the relays of tests the features that the product's have.

The tests of the engine must also pass with ``features/lost_events/`` deleted. Relays then get hooks that do nothing, also those
of the test kit and the explorer. Tests of whole processes need that folder, so none is in ``tests/engine/relay`` or
``tests/engine/worker``.
"""

from pathlib import Path

import pytest

from bothends.engine.relay.hooks import RelayFeatureHooks
from bothends.features import wiring

HAS_VERIFICATION = (Path(wiring.__file__).parent / "lost_events" / "__init__.py").exists()

if not HAS_VERIFICATION:
    wiring.relay_hooks = lambda store, pipeline: RelayFeatureHooks()

relay_hooks = wiring.relay_hooks


def write_manifests_every(patch: pytest.MonkeyPatch, seconds: float) -> None:
    if HAS_VERIFICATION:
        patch.setattr("bothends.features.lost_events.manifest_writer.EVERY_S", seconds)
