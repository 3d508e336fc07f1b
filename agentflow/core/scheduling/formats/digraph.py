"""The class that `Workflow.to_graphviz` returns. It has its own module so that graphviz is imported only on use."""

from __future__ import annotations

from typing import Any

import graphviz

from agentflow._util.views import find


class Digraph(graphviz.Digraph):  # type: ignore[misc]
    """A `graphviz.Digraph` that a notebook can display without the `dot` program."""

    def _repr_mimebundle_(self, *args: Any, **kwargs: Any) -> Any:
        try:
            return super()._repr_mimebundle_(*args, **kwargs)
        except graphviz.ExecutableNotFound:
            draw = find("dot", str)
            assert draw is not None
            return draw(self.source)(self.engine)
