"""The scenes about inputs that a function's own code does not show, and that change between its runs."""

import random
from typing import NamedTuple

IN_ONE_PROCESS = ("threads",)
IN_OWN_PROCESSES = ("threads", "processes", "auto", "mixed")
ON_THIS_MACHINE = (*IN_OWN_PROCESSES, "home")

WRITE_FILE = "Path(HERE, 'NAME.txt').write_text('VALUE')"


class Input(NamedTuple):
    """The places that an edit reaches, and the source that defines, edits and reads the input."""

    places: tuple
    definition: str
    edit: str
    reading: str
    is_known_to_check: bool = True
    """Whether `run.check()` notices the edit. If not, it may report that the results from before it differ."""


INPUTS = (
    Input(
        ON_THIS_MACHINE,
        "NAME = Path(HERE, 'NAME')",
        "Path(HERE, 'VALUE').touch()\nNAME.unlink(missing_ok=True)\nNAME.symlink_to('VALUE')",
        "int(NAME.resolve().name)",
    ),
    Input(
        ON_THIS_MACHINE,
        "from jupyter_core.paths import jupyter_runtime_dir",
        "os.environ['JUPYTER_RUNTIME_DIR'] = 'VALUE'",
        "int(jupyter_runtime_dir())",
        is_known_to_check=False,
    ),
    Input(
        IN_ONE_PROCESS,
        "import functools\n@functools.cache\ndef NAME():\n    return {'rate': 1}",
        "NAME()['rate'] = VALUE",
        "NAME()['rate']",
        is_known_to_check=False,
    ),
    Input(
        ON_THIS_MACHINE,
        "@af.once_per_process\ndef NAME():\n    return int(Path(HERE, 'NAME.txt').read_text())",
        f"{WRITE_FILE}\nNAME.release()",
        "NAME()",
        is_known_to_check=False,
    ),
    Input(
        ON_THIS_MACHINE,
        "import pricing",
        f"{WRITE_FILE}\npricing.rate_in.cache_clear()",
        "pricing.rate_in(f'{HERE}/NAME.txt')",
        is_known_to_check=False,
    ),
    Input(
        IN_OWN_PROCESSES,
        "import pricing",
        "pricing.TENANT = uuid.UUID(int=VALUE, version=4)",
        "pricing.tenant()",
    ),
)


def input_scenes(on, seed):
    """Yield the steps for some of the inputs. They have their own generator, which leaves the rest of a program as it is."""
    rng = random.Random(f"inputs {on} {seed}")
    for number, each in enumerate(INPUTS):
        if on in each.places and rng.random() < 0.2:
            steps = _edit_and_map(each, rng)
            yield from (step.replace("NAME", f"HIDDEN{number}") for step in steps)


def _edit_and_map(hidden, rng):
    yield hidden.definition
    yield f"def use_NAME(x):\n    return x * {hidden.reading}"
    for value in rng.choices("123", k=3):
        # One step, since a map without its edit would read what an earlier program has left in a module.
        edit = hidden.edit.replace("VALUE", value)
        step = f"{edit}\nrun_NAME = cluster.map(use_NAME, range({rng.choice([2, 5, 40])}))\nshow(run_NAME.result)"
        yield step if hidden.is_known_to_check else f"{step}\nrun_NAME.release()"
