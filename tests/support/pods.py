"""Emulates how Kubernetes turns a folder of manifests into objects, and into pods with volumes and secrets."""

from __future__ import annotations

import base64
import functools
import json
import re

import yaml
from containers import Container, agentflow

TLS = "/etc/agentflow/tls"


class Pods:
    """The pods of a folder of manifests, whose certificates are in its `certs`.

    Parameters
    ----------
    folder : path
        The manifests.
    disks : path
        Where the pods' volumes are.
    """

    def __init__(self, folder, disks):
        self.disks = disks
        self.objects = objects_in(folder)
        secrets = json.loads(agentflow("certs", "certs", "--secrets", cwd=folder))["items"]
        self.secrets = {each["metadata"]["name"]: each["data"] for each in secrets}

    def container(self, kind, name, ordinal=0):
        """Return the container of a pod."""
        pod = f"{name}-{ordinal}"
        spec = self.objects[kind, name]["spec"]["template"]["spec"]
        (container,) = spec["containers"]
        variables = {each["name"]: pod for each in container.get("env", ())}
        volumes = {each["name"]: each for each in spec["volumes"]}
        mounts = {}
        for mount in container["volumeMounts"]:
            path, volume = mount["mountPath"], volumes.get(mount["name"], {})
            claim = volume.get("persistentVolumeClaim", {}).get("claimName")
            place = self.disks / claim if claim else self.disks / pod / path[1:]
            if "secret" in volume:
                self._mount_secret(place, volume["secret"], _expand(_part(mount), variables))
            else:
                place.mkdir(parents=True, exist_ok=True)
                mounts[path] = place
        ports = {each["name"]: each["containerPort"] for each in container["ports"]}
        return Container(
            pod,
            [_expand(each, variables) for each in container.get("args", ())],
            {**mounts, TLS: self.disks / pod / TLS[1:]},
            {**variables, "HOME": str(mounts["/tmp"])},
            {
                kind.removesuffix("Probe"): (ports[probe["httpGet"]["port"]], probe["httpGet"]["path"])
                for kind, probe in container.items()
                if kind.endswith("Probe")
            },
        )

    def patience_secs(self, name):
        """Return the termination grace period of a set's pods."""
        return self.objects["StatefulSet", name]["spec"]["template"]["spec"]["terminationGracePeriodSeconds"]

    def _mount_secret(self, place, volume, part):
        """Write the files of a secret that a container sees: a single one, or those that the volume lists."""
        texts = self.secrets[volume["secretName"]]
        files = (
            {place: texts[part]}
            if part
            else {place / each["path"]: texts[each["key"]] for each in volume["items"]}
        )
        for file, text in files.items():
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(base64.b64decode(text))


def objects_in(folder):
    """Return the objects that `kubectl apply -k` would create from a folder, by kind and name."""
    listed = yaml.safe_load((folder / "kustomization.yaml").read_text())
    found = {}
    for name in listed["resources"]:
        for each in yaml.safe_load_all((folder / name).read_text()):
            found[each["kind"], each["metadata"]["name"]] = each
    for patch in listed.get("patches", ()):
        for (kind, name), each in found.items():
            if re.fullmatch(patch["target"]["kind"], kind) and re.fullmatch(patch["target"]["name"], name):
                for step in yaml.safe_load(patch["patch"]):
                    _add(each, step)
    return found


def _add(thing, step):
    *way, last = step["path"].split("/")[1:]
    assert (step["op"], last) == ("add", "-")
    functools.reduce(lambda at, key: at[int(key) if key.isdigit() else key], way, thing).append(step["value"])


def _part(mount):
    return mount.get("subPathExpr", mount.get("subPath", ""))


def _expand(text, variables):
    """Replace variables as Kubernetes does: `$(NAME)`, and `$$` is a dollar sign."""
    return re.sub(r"\$(?:\$|\((\w+)\))", lambda found: variables[found[1]] if found[1] else "$", text)
