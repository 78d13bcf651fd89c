"""Settings of the site that `make docs` builds with Sphinx. Its root is the repository, so links lead where they do there."""

from __future__ import annotations

import re
import shutil
from html import escape, unescape
from importlib import metadata
from itertools import cycle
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
autodoc_member_order = "bysource"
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
_TABLE = re.compile(r'<table class="docutils.*?</table>', re.DOTALL)
_CODE_WORD = re.compile(r'<span class="pre">([^<]*)</span>')
_PIECE = re.compile(r".{1,22}$|.{1,21}[_./,=(?:-]|.+?(?:[_./,=(?:-]|$)")
"""As much of a word of code as fits a narrow column, up to a punctuation mark."""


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


def fit_tables(app: Sphinx, name: str, template: str, context: dict[str, object], doctree: object) -> None:
    """Lets long words of code wrap in tables, and labels each cell with the heading of its column for narrow windows."""

    def wrap(word: re.Match[str]) -> str:
        return "<wbr>".join(f'<span class="pre">{escape(piece)}</span>' for piece in _PIECE.findall(unescape(word[1])))

    def fit(table: re.Match[str]) -> str:
        headings = cycle(re.sub(r"<.*?>", "", cell) for cell in re.findall(r"<th\b.*?</th>", table[0], re.DOTALL))
        labelled = re.sub(r"<td\b", lambda _: f'<td data-heading="{escape(unescape(next(headings, "")))}"', table[0])
        return _CODE_WORD.sub(wrap, labelled)

    if "body" in context:
        context["body"] = _TABLE.sub(fit, str(context["body"]))


def copy_front_page(app: Sphinx, error: Exception | None) -> None:
    """Makes index.html, which web servers look for."""
    if error is None and app.builder.name == "html":
        shutil.copy(Path(app.outdir) / "README.html", Path(app.outdir) / "index.html")


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_menu)
    app.connect("html-page-context", fold_menu, priority=900)  # after the theme has made the menu
    app.connect("html-page-context", fit_tables)
    app.connect("build-finished", copy_front_page)
