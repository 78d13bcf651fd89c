"""How the tests are run: the pytest plugins that ``tests/conftest.py`` loads. CONTRIBUTING.md describes what they do."""
