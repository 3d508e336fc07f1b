"""A cluster shown to browsers, beside the notebook or without one."""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Final

from agentflow.cluster.base import ClusterBase

if TYPE_CHECKING:
    from agentflow.web.page import Page

__all__ = ["Served"]

SERVER: Final = "agentflow.web.page"
"""A name, imported when a cluster is first served: as with its views, nothing of it is loaded before."""


class Served(ClusterBase):
    """The part of a cluster that gives it a page of its own."""

    def serve(
        self,
        listen: str | int | None = None,
        *,
        control: bool = False,
        token: str | None = None,
        public_host: str | None = None,
    ) -> Page:
        """Open the live views to browsers; the address is in `url`.

        Parameters
        ----------
        listen : str or int, optional
            `PORT`, which other machines do not reach, or `HOST:PORT`; by default port 6768, or any free one if that is
            taken.
        control : bool
            Whether browsers may change the cluster: kill nodes, cancel runs. Otherwise they only look.
        token : str, optional
            What the address must carry for the first visit of a browser; by default a random one.
        public_host : str, optional
            The name by which others reach it, such as that of a proxy: "af.lab" or "af.lab:8443".

        Returns
        -------
        Page
            Its `close()` ends it; it ends with the cluster too. Asked for again in the same way, it is the same.

        Raises
        ------
        InvalidConfig
            If it cannot listen there, the token is too short, or `public_host` is not the name of a host.

        Examples
        --------
        >>> from agentflow import Cluster
        >>> with Cluster(masters=1, workers=1) as cluster:
        ...     print(cluster.serve(0).url)
        http://127.0.0.1:.../?token=...
        """
        self._check_open()
        page: Page = importlib.import_module(SERVER).serve(
            self, listen, control=control, token=token, public_host=public_host
        )
        return page
