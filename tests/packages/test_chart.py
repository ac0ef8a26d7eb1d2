"""The chart renders objects that Kubernetes accepts, and refuses wrong values."""

import os

import pytest
import yaml
from cloudcoil.models.prometheus_operator.v1 import ServiceMonitor
from kubernetes_validate import validate

from chart import CHART, Json, helm, needs_helm, only, render
from processes import run

pytestmark = needs_helm

SECURE: Json = {
    "tls": {"secret": "tls"},
    "tokens": {"administratorSecret": "administrator"},
    "serviceMonitor": {"enabled": True, "tokenSecret": "prometheus", "labels": {"release": "monitoring"}},
}
VALUES: dict[str, Json] = {
    "default": {},
    "single": {"replicas": 1, "founders": 1, "antiAffinity": "preferred", "resources": None},
    "secure": SECURE,
    "custom": {
        "replicas": 5,
        "image": {"repository": "registry.example/tollgate", "tag": "1.0"},
        "imagePullSecrets": [{"name": "registry"}],
        "storage": {"size": "1.5Gi", "className": "fast"},
        "service": {"type": "LoadBalancer", "annotations": {"internal": "true"}},
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"key": "dedicated", "operator": "Exists"}],
        "priorityClassName": "high",
        "podLabels": {"team": "7"},
        "podAnnotations": {"scrape": "false"},
        "podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None},
        "env": [{"name": "TOLLGATE_PRESETS", "value": "/presets"}],
        "volumes": [{"name": "presets", "configMap": {"name": "presets"}}],
        "volumeMounts": [{"name": "presets", "mountPath": "/presets"}],
    },
}


@pytest.mark.parametrize("name", VALUES)
def test_kubernetes_accepts_the_objects(name: str) -> None:
    lint = helm("lint", "--strict", values=VALUES[name])
    assert lint.returncode == 0, lint.stdout
    for document in render(VALUES[name]):
        if document["kind"] == "ServiceMonitor":
            # The model refuses wrong values, and drops unknown fields.
            assert ServiceMonitor.model_validate(document).model_dump(by_alias=True, exclude_unset=True) == document
        else:
            for version in ("1.28", "1.36"):
                validate(document, version, strict=True)


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"replicas": 1}, "founders=1"),
        ({"founders": 1}, "second cluster"),
        ({"replicas": 6}, "second cluster"),
        ({"founders": 2}, "founders"),
        ({"replica": 5}, "replica"),
        ({"storage": {"size": "8 GB"}}, "size"),
        (SECURE | {"serviceMonitor": {"enabled": True}}, "serviceMonitor.tokenSecret"),
    ],
)
def test_wrong_values_are_named(values: Json, message: str) -> None:
    result = helm("template", "acme", values=values)
    assert result.returncode != 0
    assert message in result.stderr


@pytest.mark.parametrize("release", ["1st", "acme.eu", "x" * 44])
def test_a_name_that_kubernetes_would_refuse_installs_nothing(release: str) -> None:
    result = helm("template", release, values={})
    assert result.returncode != 0
    assert "the release's name" in result.stderr


def test_scaling_changes_only_the_number_of_replicas() -> None:
    three, five = render(SECURE), render(SECURE | {"replicas": 5})
    assert only("StatefulSet", five)["spec"]["replicas"] == 5
    only("StatefulSet", five)["spec"]["replicas"] = 3
    assert five == three


def test_prometheus_scrapes_each_pod_once_with_its_token() -> None:
    objects = render(SECURE)
    monitor = only("ServiceMonitor", objects)["spec"]
    services = [candidate for candidate in objects if candidate["kind"] == "Service"]
    (service,) = (
        found for found in services if monitor["selector"]["matchLabels"].items() <= found["metadata"]["labels"].items()
    )
    (endpoint,) = monitor["endpoints"]
    assert endpoint["port"] in [port["name"] for port in service["spec"]["ports"]]
    assert endpoint["scheme"] == "https"
    assert f"scrape_interval: {endpoint['interval']}\n" in (CHART.parents[1] / "alerts.yml").read_text()
    assert endpoint["authorization"] == {"credentials": {"name": "prometheus", "key": "token"}}


def test_the_plain_manifests_are_those_of_the_chart() -> None:
    def objects(text: str) -> list[Json]:
        return sorted(yaml.safe_load_all(text), key=lambda document: (document["kind"], document["metadata"]["name"]))

    committed = (CHART.parent / "tollgate.yaml").read_text()
    assert objects(committed) == objects(run(CHART.parent / "render")), "run deploy/kubernetes/render"


def test_the_chart_has_the_version_of_the_binary() -> None:
    assert run(os.environ["STATIC"], "--version").split()[1] == yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
