"""The Dockerfile and build context of the image that all containers use."""

from __future__ import annotations

import re
from typing import Final

from agentflow import __version__
from agentflow.errors import InvalidConfig
from agentflow.manifests.plan import Plan
from agentflow.manifests.templates import fill

PACKAGES: Final = "packages"
"""The folder whose contents are installed."""

OWN_PACKAGES: Final = f"{PACKAGES}/requirements.txt"
"""The user's requirements for tasks. It is written once and never replaced."""

STORES: Final = {
    "s3": "s3fs",
    "gs": "gcsfs",
    "gcs": "gcsfs",
    "az": "adlfs",
    "abfs": "adlfs",
    "abfss": "adlfs",
}
"""The fsspec package for each URL scheme of the values."""

DEFAULT_WHEEL: Final = f"agentflow_cluster-{__version__}-py3-none-any.whl"
"""The image installs a file, because on a package index anyone could publish under this name."""

_WHEEL: Final = re.compile(r"agentflow_cluster-[\w.+]+-py3-none-any\.whl")


def image_files(plan: Plan, *, python: tuple[int, int], wheel: str | None = None) -> dict[str, str]:
    """Return the image's files by path.

    Parameters
    ----------
    plan : Plan
        The cluster to run.
    python : tuple
        The Python version, such as (3, 13).
    wheel : str, optional
        The name of agentflow's wheel in the folder `packages`. By default it is `DEFAULT_WHEEL`.
    """
    if wheel is not None and not _WHEEL.fullmatch(wheel):
        raise InvalidConfig(
            f"{wheel!r} is not a wheel of agentflow; `pip wheel --no-deps .` in a checkout makes one",
            field="wheel",
        )
    # The URL of the lock database is a secret that only the running containers see, so both drivers are needed.
    package = f"./{wheel or DEFAULT_WHEEL}[files,postgres,mysql]"
    store = STORES.get(plan.objects.partition("://")[0])
    return {
        "Dockerfile": fill("image/Dockerfile", base="python:{}.{}-slim-bookworm".format(*python)),
        ".dockerignore": f"# Keys and values stay out of the image.\n*\n!{PACKAGES}\n",
        f"{PACKAGES}/agentflow.txt": "\n".join([package, *([store] if store else [])]) + "\n",
        OWN_PACKAGES: "# What your tasks import, one package per line.\n",
        # Creates the folder, and keeps its keys out of git.
        "certs/.gitignore": "*\n",
    }
