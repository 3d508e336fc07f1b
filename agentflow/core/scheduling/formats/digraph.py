"""The class that `Workflow.to_graphviz` returns. It has its own module so that graphviz is imported only on use."""

from __future__ import annotations

from typing import Any, Final

import graphviz

from agentflow._util.views import find, offered

SVG: Final = "image/svg+xml"


class Digraph(graphviz.Digraph):  # type: ignore[misc]
    """A `graphviz.Digraph` that a notebook can display without the `dot` program."""

    def _repr_mimebundle_(self, include: Any = None, exclude: Any = None, **_: Any) -> Any:
        try:
            bundle = super()._repr_mimebundle_({*include, SVG} if include else None)
        except graphviz.ExecutableNotFound:
            draw = find("dot", str)
            assert draw is not None
            bundle = draw(self.source)(self.engine)
        if SVG in bundle and SVG not in (include or ()):
            # An output of this type makes nbconvert's PDF export fail where Inkscape is missing.
            as_html = find("svg", str)
            assert as_html is not None
            bundle["text/html"] = as_html(bundle.pop(SVG))
        return offered(bundle, include, exclude)
