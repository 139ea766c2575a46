"""Sphinx configuration: Markdown by MyST, and the furo theme."""

import sys
from pathlib import Path

DOCS = Path(__file__).resolve().parent
sys.path[:0] = [str(DOCS.parent)]

from dynomite_mp import __version__  # noqa: E402

project = "dynomite-mp"
author = copyright = "the dynomite-mp authors"
release = version = __version__
extensions = ["myst_parser"]
exclude_patterns = ["_build"]
highlight_language = "text"
html_theme = "furo"
html_title = f"dynomite-mp {version}"
myst_enable_extensions = ["deflist"]
myst_heading_anchors = 3
