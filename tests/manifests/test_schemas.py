"""The manifests conform to the schemas of the oldest and the newest supported Kubernetes."""

import kubernetes_validate
import pytest
from pods import objects_in

from agentflow.manifests.folder import write_files
from agentflow.manifests.kubernetes import kubernetes_files
from agentflow.manifests.plan import Plan


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("version", ["1.27", "1.34"])
def test_kubernetes_schemas_accept_every_object(tmp_path, version):
    write_files(tmp_path, kubernetes_files(Plan()), copies={}, overwrite=False)
    for each in objects_in(tmp_path).values():
        kubernetes_validate.validate(each, version, strict=True)
