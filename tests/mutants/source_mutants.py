"""Generates wrong solutions of an exercise, each by one small change to the source of a correct one."""

from __future__ import annotations

import ast
import copy
from collections import Counter

COMPARISONS = {
    ast.Lt: (ast.LtE, ast.Gt),
    ast.LtE: (ast.Lt, ast.GtE),
    ast.Gt: (ast.GtE, ast.Lt, ast.NotEq),
    ast.GtE: (ast.Gt, ast.LtE, ast.Eq),
    ast.Eq: (ast.NotEq, ast.GtE, ast.LtE),
    ast.NotEq: (ast.Eq, ast.Gt, ast.Lt),
    ast.Is: (ast.IsNot,),
    ast.IsNot: (ast.Is,),
    ast.In: (ast.NotIn,),
    ast.NotIn: (ast.In,),
}
OPPOSITES = {"min": "max", "max": "min", "all": "any", "any": "all"}


def mutants(source, class_name):
    """Return the sources of all mutants of a class, by names such as `on_ASK: a < b -> a <= b`."""
    tree = ast.parse(source)
    found = next(each for each in tree.body if getattr(each, "name", "") == class_name)
    # The mistakes that follow the class in its file are left out.
    tree.body = tree.body[: tree.body.index(found) + 1]
    made, seen, names = {}, {ast.unparse(tree)}, Counter()
    for function in [each for each in found.body if isinstance(each, ast.FunctionDef)]:
        for parent, node in _with_parents(function):
            for new in _changes(node, parent):
                text = ast.unparse(copy.deepcopy(tree, {id(node): _parsed(new, node)}))
                if text not in seen:
                    seen.add(text)
                    name = f"{function.name}: {_line(ast.unparse(node))} -> {_line(new)}"
                    names[name] += 1
                    made[name if names[name] == 1 else f"{name} ({names[name]})"] = text
    for key, text in _forgetful(found):
        made[f"stable[{key}] is reset at recovery"] = f"{ast.unparse(tree)}\n{text}"
    return made


def class_of(source, class_name):
    """Execute a solution as a notebook does, and return its class."""
    space = {"__name__": "__main__"}
    exec(source, space)
    return space[class_name]


def _with_parents(parent):
    for node in ast.iter_child_nodes(parent):
        yield parent, node
        yield from _with_parents(node)


def _parsed(text, like):
    statement = ast.parse(text).body[0]
    return statement if isinstance(like, ast.stmt) else statement.value


def _line(text):
    return text.partition("\n")[0]


def _changes(node, parent):
    """Yield the source of each thing that may stand in the place of a node."""
    text = ast.unparse
    if getattr(parent, "test", None) is node or node in getattr(parent, "ifs", ()):
        yield from ("True", "False")
    match node:
        case ast.Compare(left, [operator], rights):
            yield from (text(ast.Compare(left, [other()], rights)) for other in COMPARISONS[type(operator)])
        case ast.BoolOp(operator, values):
            yield text(ast.BoolOp(ast.Or() if isinstance(operator, ast.And) else ast.And(), values))
            for dropped in values:
                yield text(ast.BoolOp(operator, [each for each in values if each is not dropped]))
        case ast.UnaryOp(ast.Not(), operand):
            yield text(operand)
        case ast.BinOp(left, ast.Add() | ast.Sub() as operator, right):
            yield text(ast.BinOp(left, ast.Sub() if isinstance(operator, ast.Add) else ast.Add(), right))
            yield text(left)
        case ast.Constant(bool(value)):
            yield str(not value)
        case ast.Constant(int(value)):
            yield from (str(value - 1), str(value + 1))
        case ast.Name(name, ast.Load()) if name.isupper():
            yield from (f"{name} * 0.9", f"{name} * 1.1")
        case ast.Attribute(_, "majority", ast.Load()):
            yield from (f"{text(node)} - 1", f"{text(node)} + 1")
        case ast.Tuple([first, ast.Attribute(ast.Name("ctx"), "id")]):  # nothing breaks a tie
            yield f"({text(first)}, '')"
        case ast.Call():
            yield from _other_calls(node)
        case ast.Assign([ast.Subscript(counted, ast.Name("source"))], value):  # a duplicate counts
            yield f"{text(counted)}[source, len({text(counted)})] = {text(value)}"
        case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
            for target, value in zip(targets, values, strict=True):
                yield f"{text(target)} = {text(value)}"
    if isinstance(node, ast.Assign | ast.AugAssign | ast.Expr | ast.Return):
        yield "pass"


def _other_calls(node):
    text = ast.unparse
    match node:
        case ast.Call(ast.Name(name), args, keywords) if name in OPPOSITES:
            yield text(ast.Call(ast.Name(OPPOSITES[name]), args, keywords))
            if len(args) > 1:
                yield from map(text, args)
            elif name in ("min", "max"):
                yield from (f"list({text(args[0])})[{place}]" for place in (0, -1))
        case ast.Call(ast.Attribute(counted, "add"), [ast.Name("source")]):  # a duplicate counts
            yield f"{text(counted)}.add((source, len({text(counted)})))"
        case ast.Call(ast.Attribute(ast.Name("ctx"), "broadcast"), [message]):
            yield f"ctx.send(ctx.peers[0], {text(message)})"


def _forgetful(found):
    """Yield each key of `stable` with a subclass that loses it in a crash."""
    for node in ast.walk(found):
        match node:
            case ast.Assign([ast.Attribute(_, "stable")], ast.Dict(keys, values)):
                for key, value in zip(map(ast.unparse, keys), map(ast.unparse, values), strict=True):
                    yield (
                        key,
                        f"class {found.name}({found.name}):\n"
                        "    def on_recover(self, ctx):\n"
                        f"        kept = {{**self.stable, {key}: {value}}}\n"
                        "        getattr(super(), 'on_recover', self.on_start)(ctx)\n"
                        "        self.stable = kept\n",
                    )


def edited(source, class_name, *edits):
    """Return the source up to the end of a class, with replacements of texts that occur exactly once in that class."""
    found = next(each for each in ast.parse(source).body if getattr(each, "name", "") == class_name)
    lines = source.splitlines(keepends=True)
    text = "".join(lines[found.lineno - 1 : found.end_lineno])
    for old, new in zip(edits[::2], edits[1::2], strict=True):
        assert text.count(old) == 1, f"{old!r} occurs {text.count(old)} times in {class_name}"
        text = text.replace(old, new)
    return "".join(lines[: found.lineno - 1]) + text
