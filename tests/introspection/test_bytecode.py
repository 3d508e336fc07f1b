"""The instructions of a function read the same on every release of Python."""

from agentflow.introspection.bytecode import instructions, unknown_opcodes


def operations(fn):
    return [(step.opname, step.argval) for step in instructions(fn.__code__)][1:]


def test_a_small_number_is_returned_like_any_constant():
    assert operations(lambda: 1) == [("LOAD_CONST", 1), ("RETURN_VALUE", None)]


def test_each_load_and_store_of_a_variable_is_an_instruction_of_its_own():
    def second(pair):
        a, b = pair
        return a[b]

    assert operations(second)[2:-1] == [
        ("STORE_FAST", "a"),
        ("STORE_FAST", "b"),
        ("LOAD_FAST", "a"),
        ("LOAD_FAST", "b"),
        ("BINARY_SUBSCR", None),
    ]


def test_a_method_is_loaded_like_any_attribute():
    assert ("LOAD_ATTR", "get") in operations(lambda rows: rows.get(1))


def test_a_jump_to_an_instruction_with_a_long_argument_is_seen():
    names = ", ".join(f"name{at}" for at in range(300))
    steps = instructions(compile(f"({names}) if condition else last", "", "eval"))
    assert next(step for step in steps if step.is_jump_target).argval == "last"


def test_all_opcodes_of_this_python_are_known():
    assert not unknown_opcodes()
