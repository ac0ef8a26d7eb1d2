"""Renders the Helm chart."""

import json
import shutil
import subprocess
from typing import Any

import pytest
import yaml
from release import ROOT

CHART = ROOT / "deploy/kubernetes/chart"
NAMESPACE = "limits"
needs_helm = pytest.mark.skipif(not shutil.which("helm"), reason="helm is missing: the chart and its pods are not tested")

Json = dict[str, Any]


def helm(*arguments: str, values: Json) -> subprocess.CompletedProcess[str]:
    command = ["helm", *arguments, str(CHART), f"--namespace={NAMESPACE}", "--values=-"]
    return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True)


def render(values: Json) -> list[Json]:
    result = helm("template", "acme", values=values)
    assert result.returncode == 0, result.stderr
    return [document for document in yaml.safe_load_all(result.stdout) if document]


def only(kind: str, objects: list[Json]) -> Json:
    (found,) = (candidate for candidate in objects if candidate["kind"] == kind)
    return found
