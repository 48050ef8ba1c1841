"""Sphinx settings for the manual.  The build needs no network."""

import gc
import logging
import sys
from pathlib import Path

# First, so that classes keep their own ``__module__``: autodoc finds the docstrings of attributes only there.
import sphinx.ext.autodoc  # noqa: F401

import trio_raft

sys.path.insert(0, str(Path(__file__).parent / "_ext"))
# These save time: Sphinx keeps most of what it allocates, and creates debug records even when it prints none.
gc.disable()
logging.getLogger("sphinx").setLevel(logging.INFO)

project = "trio_raft"
release = trio_raft.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc", "api_pages", "name_links", "narrow_screens", "signatures"]
# Anchors as in a repository browser, so that one link works in both places.
myst_heading_anchors = 3
highlight_language = "text"
# They would turn the -- of a flag in a docstring into a dash.
smartquotes = False

autodoc_default_options = {"members": True, "undoc-members": True}
autodoc_member_order = "bysource"
autodoc_use_type_comments = False
add_module_names = False
python_maximum_signature_line_length = 100
python_use_unqualified_type_names = True
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"trio_raft {release}"
html_static_path = ["_static"]
html_css_files = ["manual.css"]
html_show_copyright = html_show_sphinx = False
html_copy_source = False
# Furo links to neither index; its search finds every name.
html_use_index = html_domain_indices = False
pygments_dark_style = "github-dark"
