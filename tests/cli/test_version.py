import json
import subprocess
import sys
from pathlib import Path

import pytest

import bothends
from bothends.brokers.embedded_formats import FORMAT
from bothends.cli import run
from bothends.stores.schema import migrations

pytestmark = pytest.mark.slow

_FORMATS = f"tables {len(migrations('sqlite'))}, embedded log {FORMAT}"
_FROM_GIT = json.dumps({"url": "https://example.com/bothends", "vcs_info": {"vcs": "git", "commit_id": "0123456789ab" * 3}})


@pytest.mark.parametrize(
    ("note", "commit"), [(_FROM_GIT, "commit 0123456789ab, "), ('{"dir_info": {}}', ""), ("{", ""), ("[]", ""), (None, "")]
)
def test_the_commit_is_the_one_that_the_installer_noted(note, commit, tmp_path, monkeypatch, capsys):
    installed = tmp_path / "bothends-0.dist-info"
    installed.mkdir()
    (installed / "METADATA").write_text("Name: bothends\n")
    if note is not None:
        (installed / "direct_url.json").write_text(note)
    monkeypatch.setattr(bothends, "__file__", str(tmp_path / "bothends" / "__init__.py"))
    assert run(["--debug", "--version"]) == 0
    assert capsys.readouterr().out == f"bothends {bothends.__version__} ({commit}{_FORMATS})\n"


def test_a_source_tree_needs_no_installation_and_ignores_another(tmp_path):
    (tmp_path / "bothends-0.dist-info").mkdir()
    (tmp_path / "bothends-0.dist-info" / "METADATA").write_text("Name: bothends\nVersion: 0\n")
    (tmp_path / "bothends-0.dist-info" / "direct_url.json").write_text(_FROM_GIT)
    source = {"PYTHONPATH": str(Path(bothends.__file__).parents[1])}
    said = subprocess.check_output([sys.executable, "-m", "bothends", "--version"], cwd=tmp_path, env=source, text=True)
    assert said == f"bothends {bothends.__version__} ({_FORMATS})\n"
