"""Sphinx settings for the manual.  The build needs no network."""

import trio_raft.events

project = "trio_raft"
release = trio_raft.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc"]
# Anchors as in a repository browser, so that one link works in both places.
myst_heading_anchors = 3
highlight_language = "text"

autodoc_default_options = {"members": True, "undoc-members": True}
autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
python_maximum_signature_line_length = 100
python_use_unqualified_type_names = True

html_show_copyright = False
html_theme_options = {"description": "Raft consensus for Trio", "page_width": "1200px"}


def skip_second_names(app, _what, name, member, _skip, _options):
    """Document a class once, although two modules export it: events in their module, the rest at the top level."""
    if not isinstance(member, type) or getattr(trio_raft, name, None) is not member:
        return None
    home = "trio_raft.events" if name in trio_raft.events.__all__ else "trio_raft"
    return app.env.temp_data["autodoc:module"] != home


def setup(app):
    """Sphinx calls this."""
    app.connect("autodoc-skip-member", skip_second_names)
