"""Links inline code to the API reference, so that the Markdown needs no markup which a repository browser would show.

``public_names.meaning`` decides what the code names.
"""

import re
from collections.abc import Iterator

from docutils import nodes
from public_names import meaning
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.transforms.post_transforms import SphinxPostTransform
from sphinx.util.nodes import make_refnode
from sphinx.util.typing import ExtensionMetadata

NEVER_INSIDE = (nodes.reference, nodes.title, addnodes.pending_xref, addnodes.desc_signature)


class LinkNames(SphinxPostTransform):
    default_priority = 5  # Before Sphinx resolves references.

    def run(self, **_: object) -> None:
        page, objects = self.env.current_document.docname, self.env.domains.python_domain.objects
        for literal in list(self.document.findall(nodes.literal)):
            target = _target(literal, page)
            if target in objects:
                link = make_refnode(self.app.builder, page, *objects[target][:2], [], target)
                literal.replace_self(link)
                link["classes"] = ["name-link"]
                link += literal
        # In an annotation, Sphinx would take ``bytes`` or a private alias for anything public that has this name.
        for reference in self.document.findall(addnodes.pending_xref):
            if reference.get("refdomain") == "py":
                reference.attributes.pop("refspecific", None)
                if "." not in (name := reference["reftarget"]):
                    reference["reftarget"] = meaning(name, page, (reference.get("py:module"),)) or f"builtins.{name}"


def _target(literal: nodes.literal, page: str) -> str | None:
    around = list(_ancestors(literal))
    if any(isinstance(node, NEVER_INSIDE) for node in around) or _is_logger(literal):
        return None
    code = literal.astext()
    # In a docstring: the method's signature, then its class's.
    signatures = [node[0] for node in around if isinstance(node, addnodes.desc)]
    if not signatures:
        return meaning(code, page, (page.replace("api/", "trio_raft."),) if page.startswith("api/") else ())
    if any(re.match(rf"{re.escape(code)}\b", part.astext()) for part in signatures[0].findall(addnodes.desc_parameter)):
        return None
    names = [f"{signature['module']}.{signature['fullname']}" for signature in signatures]
    target = meaning(code, page, (names[-1], signatures[0]["module"]))
    return None if target == names[0] else target


def _ancestors(node: nodes.Node) -> Iterator[nodes.Element]:
    while (node := node.parent) is not None:
        yield node


def _is_logger(literal: nodes.literal) -> bool:
    """Loggers have the names of modules."""
    before = literal.parent[: literal.parent.index(literal)]
    return "".join(node.astext() for node in before).rstrip().endswith("logger")


def setup(app: Sphinx) -> ExtensionMetadata:
    app.add_post_transform(LinkNames)
    return {"parallel_read_safe": True}
