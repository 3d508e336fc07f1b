"""Tells the masters which tasks of a workflow may share a call, by the `Joint` in their options."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from agentflow.core.control.commands import Grown, Joint
from agentflow.core.scheduling import Call
from agentflow.core.scheduling.call_limits import function_name


def with_joints(graph: Grown, maps: Mapping[Joint, Sequence[int]], calls: Sequence[Call | None]) -> Grown:
    """Return a graph in which the tasks at these positions have each `Joint`. A dynamic map has that of its expander."""
    may_wait = _has_only_earlier_dependencies(graph)
    numbers = graph.option_of or (0,) * len(graph.ids)
    options = [graph.options[number] for number in numbers]
    for joint, positions in maps.items():
        first = calls[positions[0]] if positions else None
        if first is None:  # the map has no items
            continue
        # Halving repeats calls without `retries=` too, so it has to obey a `Retry-After`.
        function = function_name(first.fn)
        needs = [need for at in positions for need in graph.dependencies[at]]
        if needs and may_wait and max(needs) < min(positions):
            joint = replace(joint, waits_to_fill=True)
        joined = {
            number: replace(graph.options[number], joint=joint, function=function)
            for number in {numbers[at] for at in positions}
        }
        for at in positions:
            options[at] = joined[numbers[at]]
    distinct = {id(each): each for each in options or graph.options}
    position_of = {key: at for at, key in enumerate(distinct)}
    option_of = tuple([position_of[id(each)] for each in options]) if len(distinct) > 1 else ()
    return replace(graph, options=tuple(distinct.values()), option_of=option_of)


def _has_only_earlier_dependencies(graph: Grown) -> bool:
    """Return whether no `after=` names a later task. Otherwise one row may depend on another, which must not wait for it."""
    return all(max(needs) < at for at, needs in enumerate(graph.dependencies) if needs)
