"""The site that `make docs` builds. Sphinx itself fails for broken links."""

import re
import subprocess

from tests.docs.pages import ROOT

LOADED = re.compile(r'<(?:script|img|iframe|source|link)\s[^>]*(?:src|href)="([^"]+)"')


def test_the_site_is_built_and_loads_nothing_from_other_hosts() -> None:
    done = subprocess.run(["make", "docs"], cwd=ROOT, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    assert done.returncode == 0, done.stdout
    site = ROOT / "build" / "site"
    assert (site / "searchindex.js").is_file()
    loaded = [one for page in site.rglob("*.html") for one in LOADED.findall(page.read_text("utf-8"))]
    assert any("furo" in one for one in loaded)
    assert [one for one in loaded if "//" in one] == []
