"""Decides whether a permission for a POSIX group is a permission for this user alone.

That is so for a user's private group, and for the group that Kubernetes gives to the files of a volume (`fsGroup`).
"""

from __future__ import annotations

import errno
import functools
import os
import sys
from collections.abc import Callable, Sequence


@functools.cache
def is_own_group(gid: int) -> bool:
    """Return whether this process belongs to a group, and no other account does, apart from root."""
    if sys.platform != "linux" or gid not in (os.getegid(), *os.getgroups()):
        return False
    import grp
    import pwd

    me, users, groups = os.geteuid(), pwd.getpwall(), grp.getgrall()
    # A directory service may answer for an account or a group without listing it, or the other members.
    if _is_unlisted(pwd.getpwuid, me, users) or _is_unlisted(grp.getgrgid, gid, groups):
        return False
    members = {each.pw_name for each in users if each.pw_gid == gid}
    members.update(*(each.gr_mem for each in groups if each.gr_gid == gid))
    return members <= {each.pw_name for each in users if each.pw_uid in (0, me)}


def _is_unlisted(look_up: Callable[[int], object], number: int, listed: Sequence[object]) -> bool:
    try:
        return look_up(number) not in listed
    except KeyError:  # a container may run under numbers that have no names
        return False


def has_access_list(file: int | str | os.PathLike[str]) -> bool:
    """Return whether a file may have an access list. Its group's permissions then stand for named users too."""
    if sys.platform != "linux":
        return True
    try:
        return "system.posix_acl_access" in os.listxattr(file)
    except OSError as error:
        return error.errno != errno.ENOTSUP
