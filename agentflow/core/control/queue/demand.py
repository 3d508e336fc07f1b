"""What a task needs in order to start. The queue groups its tasks by this, and workers are matched against it."""

from __future__ import annotations

import math
from collections.abc import Container

import msgspec

from agentflow.core.control.commands import Cap, Joint, Rate, Share, TaskOptions

ANY_LOCKS = ("",)
"""Stands for the locks in a demand class."""

ANY_AMOUNT = math.ulp(0.0)
"""Stands for a positive amount in a demand class. It is the smallest one, so the class fits wherever one of its tasks does."""


class Demand(msgspec.Struct, frozen=True, array_like=True, gc=False, cache_hash=True):
    """The `TaskOptions` that decide where and when a task can start, and the nesting `level` of its run.

    `function` is set only if that has lanes of its own; see `limits.pauses`.
    """

    group: str | None
    resources: tuple[tuple[str, float], ...]
    requires: tuple[tuple[str, str | float | bool], ...]
    locks: tuple[str, ...]
    level: int
    rate: Rate | None
    share: Share | None
    cap: Cap | None
    function: str = ""
    joint: Joint | None = None


def demand_of(options: TaskOptions, level: int = 0, separated: Container[str] = ()) -> Demand:
    """Return the demand of a task with these options. To find its lane, use `ReadyQueue.demand_of`."""
    return Demand(
        options.group,
        options.resources,
        options.requires,
        options.locks,
        level,
        options.rate,
        options.share,
        options.cap,
        options.function if options.function in separated else "",
        options.joint,
    )


def class_of(demand: Demand, *, groups_amounts: bool) -> Demand:
    """Return the *demand class*: it stands for all demands that differ from this one only in their lock keys and amounts."""
    if demand.locks:
        demand = msgspec.structs.replace(demand, locks=ANY_LOCKS)
    if demand.resources and groups_amounts:
        least = tuple([(name, min(amount, ANY_AMOUNT)) for name, amount in demand.resources])
        demand = msgspec.structs.replace(demand, resources=least)
    return demand
