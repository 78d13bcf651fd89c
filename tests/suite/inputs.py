"""Makes the inputs of a run the same each time, or draws them from ``--seed``: order, ``random`` and Hypothesis."""

import hypothesis
import pytest
from hypothesis.internal.conjecture import providers


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--seed", type=int, help="shuffle the tests, and draw their random inputs from this number")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    seed = config.getoption("seed")
    config.option.randomly_seed, config.option.randomly_reorganize = seed or 0, seed is not None
    config.option.hypothesis_seed = None if seed is None else str(seed)
    # Two cores with three servers on them say nothing about how fast an example ran.
    hypothesis.settings.register_profile(
        "bothends",
        deadline=None,
        suppress_health_check=[hypothesis.HealthCheck.too_slow],
        derandomize=seed is None,
        database=None,
        print_blob=True,
    )
    hypothesis.settings.load_profile("bothends")
    # Hypothesis also draws constants from the source of every imported module, and has no setting against it. Its examples
    # would then depend on the tests that ran before, and on any new number in the code.
    patch = pytest.MonkeyPatch()
    patch.setattr(providers, "_get_local_constants", providers.Constants)
    config.add_cleanup(patch.undo)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if (seed := config.getoption("seed")) is not None:
        terminalreporter.write_line(f"the order and the inputs of this run: SEED={seed}")
