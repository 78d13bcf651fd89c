"""Settings of the site that `make docs` builds with Sphinx. Its root is the repository, so links lead where they do there."""

from __future__ import annotations

import re
import shutil
from importlib import metadata
from pathlib import Path
from posixpath import normpath

from sphinx.application import Sphinx

project = "bothends"
author = "the bothends authors"
release = metadata.version("bothends")
root_doc = "README"
include_patterns = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "docs/**", "examples/**/*.md"]
exclude_patterns = [".*", "bench", "build", "dist", "scripts", "src", "tests", "**/__pycache__"]
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
autodoc_default_options = {"members": True, "member-order": "bysource"}
autodoc_preserve_defaults = True
maximum_signature_line_length = 100
add_module_names = False
myst_heading_anchors = 4
html_theme = "furo"
html_title = "bothends"
html_search_scorer = str(Path(__file__).with_name("search-scorer.js"))
html_static_path = ["site.css"]
html_css_files = ["site.css"]
html_copy_source = False
html_show_copyright = False
html_show_sourcelink = False

_GROUP = re.compile(r'<p class="caption"[^>]*>(.*?)</p>(.*?)(?=<p class="caption"|\Z)', re.DOTALL)
"""A caption of the menu, and its list."""


def _menu(caption: str, pages: list[str]) -> str:
    return "\n".join(["", "```{toctree}", f":caption: {caption}", ":hidden:", "", *pages, "```", ""])


def add_menu(app: Sphinx, name: str, source: list[str]) -> None:
    """Makes the menu from the headings and lists of docs/README.md, so that each page is listed once."""
    if name == "docs/adr/README":
        source[0] += _menu("Decisions", sorted(f"/{page}" for page in app.project.docnames if "/adr/0" in page))
    if name != root_doc:
        return
    for section in (Path(app.srcdir) / "docs/README.md").read_text("utf-8").split("\n## ")[1:]:
        links = re.findall(r"^- \[(.+?)\]\((.+?)\.md\)", section, re.MULTILINE)
        if section.startswith("Start"):
            links.append(("Contents and glossary", "README"))
        if links:
            source[0] += _menu(section.splitlines()[0], [f"{title} <{normpath('docs/' + page)}>" for title, page in links])


def fold_menu(app: Sphinx, name: str, template: str, context: dict[str, object], doctree: object) -> None:
    """Folds each group of the menu, except that of the current page. The front page opens the first."""

    def fold(group: re.Match[str]) -> str:
        is_open = "current-page" in group[2] or (name == root_doc and group.start() == 0)
        return f"<details{' open' if is_open else ''}><summary>{group[1]}</summary>{group[2]}</details>"

    context["furo_navigation_tree"] = _GROUP.sub(fold, str(context["furo_navigation_tree"]))


def copy_front_page(app: Sphinx, error: Exception | None) -> None:
    """Makes index.html, which web servers look for."""
    if error is None and app.builder.name == "html":
        shutil.copy(Path(app.outdir) / "README.html", Path(app.outdir) / "index.html")


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_menu)
    app.connect("html-page-context", fold_menu, priority=900)  # after the theme has made the menu
    app.connect("build-finished", copy_front_page)
