"""What Prometheus makes of a fleet: the metrics, the alerts in `deploy`, and every query of the Grafana dashboard."""

import json
import pathlib
import re
import threading

import pytest
from tollgate.v1 import permit_pb2, resource_pb2

from fixtures.cluster import Cluster, until_answered
from fixtures.limits import daily, seconds, slots
from harness import LAST_RELEASE, free_address
from prometheus import ALERTS, DEPLOY, IS_MISSING, JOB, REASON, Prometheus, promtool, scrape, series
from proxied import Proxy, vendor

pytestmark = pytest.mark.skipif(IS_MISSING, reason=REASON)

LOW, HIGH = permit_pb2.PRIORITY_LOW, permit_pb2.PRIORITY_HIGH
MINUTES = 40  # How long the alerts are shown what the fleet did.
VARIABLES = {"$job": JOB, "$resource": ".*", "$__rate_interval": "10s", "$__range": "1m"}


class Fleet:
    """Calls vendors that refuse, are slow, and are nearly used up."""

    def __init__(self, cluster):
        self.node = cluster.leader()
        self.waiting = []
        self.create("vendor/refuses", daily(1_000_000))
        self.create("vendor/spent", daily(100))
        self.create("vendor/hasty", daily(1_000))
        self.create("vendor/full", slots(1))
        self.create("vendor/slow", slots(100))
        self.create("vendor/paused", daily(10))
        self.create("vendor/strict", daily(10))
        self.node.resources.PauseResource(resource_pb2.PauseResourceRequest(name="vendor/paused"), timeout=30)
        self.call("vendor/spent", 95)
        # An import that ended before anybody looked.
        self.report_work("vendor/spent", dead_letters=60)
        self.acquire("vendor/full")
        self.acquire("vendor/full")
        request = permit_pb2.AcquirePermitRequest(resource="vendor/full", max_wait=seconds(600), priority=LOW)
        for _ in range(12):
            self.waiting.append(self.node.permits.AcquirePermit.future(request, timeout=900))
        self.work()

    def create(self, name, limit):
        resource = resource_pb2.Resource(name=name, limits=[limit], settle_within=seconds(60))
        request = resource_pb2.CreateResourceRequest(resource=resource)
        until_answered(lambda: self.node.resources.CreateResource(request, timeout=30))

    def acquire(self, name, **fields):
        request = permit_pb2.AcquirePermitRequest(resource=name, consumer="crm-sync", **fields)
        return self.node.permits.AcquirePermit(request, timeout=30)

    def call(self, name, times, status=200):
        feedback = permit_pb2.VendorFeedback(status=status)
        for _ in range(times):
            permit = self.acquire(name, max_wait=seconds(30), priority=HIGH).granted.permit_id
            release = permit_pb2.ReleasePermitRequest(permit_id=permit, feedback=feedback)
            self.node.permits.ReleasePermit(release, timeout=30)

    def report_work(self, name, **counts):
        self.node.permits.ReportWork(permit_pb2.ReportWorkRequest(resource=name, **counts), timeout=30)

    def work(self):
        """What it does in a minute."""
        self.call("vendor/refuses", 18)
        self.call("vendor/refuses", 2, status=429)
        self.call("vendor/hasty", 20)
        self.call("vendor/slow", 10)
        self.report_work("vendor/strict", dead_letters=10, batch_records_done=90, batch_records_failed=10)

    def stop(self):
        for call in self.waiting:
            call.cancel()


@pytest.fixture(scope="module")
def cluster():
    with Cluster().with_slow_heartbeats() as running:
        yield running


@pytest.fixture(scope="module")
def fleet(cluster):
    fleet = Fleet(cluster)
    yield fleet
    fleet.stop()


def test_promtool_accepts_the_metrics(cluster, fleet):
    for node in cluster.nodes:
        lines = scrape(node).splitlines(keepends=True)
        # Its name has the word for a type in it, which promtool takes for a mistake; it is released, and stays.
        promtool("check", "metrics", text="".join(line for line in lines if "tollgate_counter_bytes" not in line))


@pytest.fixture(scope="module")
def minute_of_work(cluster, fleet):
    """The nodes' metrics before and after. The tests share one minute, because each further one would use up more quota."""
    before = [series(node) for node in cluster.nodes]
    fleet.work()
    return before, [series(node) for node in cluster.nodes]


@pytest.mark.parametrize("alerts", [ALERTS, LAST_RELEASE / "files/alerts.yml"], ids=["today", "released"])
def test_alerts_fire_on_the_metrics_of_a_real_cluster(cluster, minute_of_work, alerts, tmp_path):
    # Between the two looks is a minute's work, which goes on and on.
    before, after = minute_of_work
    # What would take too long for a test: ten calls a minute hold their permits for 400 s each, and thousands wait.
    drawn_out = {
        'tollgate_held_seconds_total{resource="vendor/slow"}': f"0+{10 * 400}x{MINUTES}",
        'tollgate_waiting{resource="vendor/full"}': f"1200x{MINUTES}",
    }
    shown = [
        {"series": labelled(name, node.http), "values": drawn_out.get(name) or values(name, then[name], now)}
        for node, then, looked in zip(cluster.nodes, before, after, strict=True)
        for name, now in looked.items()
        if name in then
    ]
    shown += [{"series": f'up{{job="{JOB}",instance="{node.http}"}}', "values": f"1x{MINUTES}"} for node in cluster.nodes]
    expected = {
        ("TollgateQuotaIsRunningOut", "vendor/spent", "critical"),
        ("TollgateQuotaWillNotLast", "vendor/hasty", "warning"),
        ("TollgateVendorRefusesCalls", "vendor/refuses", "critical"),
        ("TollgateQueueIsLong", "vendor/full", "warning"),
        ("TollgateWorkIsSlow", "vendor/slow", "warning"),
        ("TollgateWorkFailsForGood", "vendor/spent", "warning"),
        ("TollgateWorkFailsForGood", "vendor/strict", "critical"),
        ("TollgateBatchRecordsFail", "vendor/strict", "warning"),
    }
    # One cause raises one alert, of whatever severity.
    selected = 'ALERTS{alertstate="firing",severity=~"warning|critical|page"}'
    selected += ' or ALERTS{alertstate="firing",alertname=~"Tollgate(Vendor|Circuit).*"}'
    samples = [
        {"labels": f'{{alertname="{name}",resource="{resource}",severity="{severity}"}}', "value": 1}
        for name, resource, severity in expected
    ]
    firing = f"count by (alertname, resource, severity) ({selected})"
    check_rules(alerts, shown, tmp_path, firing, samples, f"{MINUTES - 5}m")


@pytest.mark.parametrize(
    ("up", "leads", "fires"),
    [
        pytest.param("1x9", "1x9", False, id="a leader"),
        pytest.param("1x9", "1 1 0x7", True, id="no quorum"),
        pytest.param("1 1 0x7", "1 1 stale", True, id="all dead"),
        pytest.param("1 1 stale", "1 1 stale", True, id="all dead and no longer discovered"),
        pytest.param("0x9", "_", True, id="dead since before Prometheus started"),
    ],
)
def test_an_alert_fires_when_there_is_no_leader(up: str, leads: str, fires: bool, tmp_path: pathlib.Path) -> None:
    shown = [
        {"series": labelled("up", "node"), "values": up},
        {"series": labelled("tollgate_is_leader", "node"), "values": leads},
        {"series": 'tollgate_is_leader{job="tollgate-other"}', "values": "1x9"},
    ]
    firing = 'count by (job) (ALERTS{alertname="TollgateNobodyLeads",alertstate="firing"})'
    samples = [{"labels": f'{{job="{JOB}"}}', "value": 1}] if fires else []
    check_rules(ALERTS, shown, tmp_path, firing, samples, "3m")


@pytest.mark.parametrize(
    ("wait", "alerts"),
    [
        pytest.param("_x5 3600-60x55", ["TollgateVendorRefusesCalls"], id="a long Retry-After"),
        pytest.param("_", ["TollgateQueueIsLong", "TollgateWorkIsSlow"], id="an operator's pause"),
    ],
)
def test_a_vendor_that_stops_all_calls_raises_one_alert(wait: str, alerts: list[str], tmp_path: pathlib.Path) -> None:
    values = {
        'tollgate_vendor_calls_total{outcome="throttled",resource="a"}': "3x4 4x55",
        'tollgate_vendor_wait_seconds{resource="a"}': wait,
        'tollgate_grants_total{resource="a"}': "0+1000x4 5000x55",
        'tollgate_stopped{key="",reason="paused",resource="a"}': "_x5 1x55",
        'tollgate_waiting{resource="a"}': "0x4 2000x55",
        'tollgate_queue_oldest_wait_seconds{resource="a"}': "0x4 0+60x55",
    }
    firing = 'count by (alertname) (ALERTS{alertstate="firing",resource="a"})'
    samples = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alerts]
    shown = [{"series": labelled(name, "node"), "values": of} for name, of in values.items()]
    check_rules(ALERTS, shown, tmp_path, firing, samples, "20m", "55m")


def upstream(resource, state):
    return f'tollgate_proxied_upstream{{proxy="gate:7680",resource="{resource}",state="{state}"}}'


def bound(reason: str) -> str:
    return f'tollgate_bound_reached{{reason="{reason}",resource="a"}}'


FAILED, UNKNOWN = (f'tollgate_proxy_deferred_calls{{resource="a",state="{state}"}}' for state in ("failed", "unknown"))
WAITING = 'tollgate_proxy_deferred_calls{resource="a",state="waiting"}'
PAUSED, AGE = (f'tollgate_proxy_deferred_{name}{{resource="a"}}' for name in ("paused_calls", "oldest_age_seconds"))
NOT_FOUND = 'tollgate_proxy_deferred_not_found_calls{resource="a"}'
USED, CALLBACKS = "tollgate_proxy_store_used_ratio", "tollgate_proxy_deferred_pending_callbacks"
UNHEALTHY = 'tollgate_proxy_healthy{resource="a"}'
OF_DEFERRED_CALLS = {
    "a long import": ({WAITING: "50000-1000x30", AGE: "0+60x30", PAUSED: "0x30", FAILED: "0x30", USED: "0.5x30"}, None),
    "a dead proxy": ({upstream("a", "GONE"): "1x30"}, "ProxyIsGone critical"),
    "a dead proxy with a backlog": (
        {upstream("a", "BACKLOG_STRANDED"): "1x30", upstream("b", "GONE"): "1x30"},
        "BacklogIsStranded critical",
    ),
    "a store that is down": ({upstream("a", "STORE_UNAVAILABLE"): "1x30", UNHEALTHY: "0x30"}, "StoreIsDown critical"),
    "a revoked grant": ({'tollgate_failing_tenants{resource="a"}': "2x30"}, "TenantsFail critical"),
    "a stopped consumer": ({'tollgate_consumer_stopped{resource="a",consumer="sync"}': "1x30"}, "ConsumerIsStopped warning"),
    "a very slow disk": ({'tollgate_member_disk_slow{member="2"}': "1x30"}, "NodeHasASlowDisk page"),
    "a stalled node": ({'tollgate_member_stalled{member="2"}': "1x30"}, "NodeHasStalled page"),
    "too many subjects": ({bound("TOO_MANY_SCOPE_VALUES"): "1x30"}, "BoundIsReached critical"),
    "too many subjects at a proxy": (
        {bound("TOO_MANY_SCOPE_VALUES"): "1x30", upstream("a", "TOO_MANY_SCOPE_VALUES"): "1x30"},
        "ProxyFails critical",
    ),
    "a full template": (
        {
            bound("TOO_MANY_INSTANCES"): "1x30",
            'tollgate_instances{resource="a"}': "9x30",
            'tollgate_instances_max{resource="a"}': "9x30",
        },
        "TemplateFillsUp critical",
    ),
    "a nearly full store": ({USED: "0.85x30"}, "StoreFillsUp warning"),
    "a full store": ({USED: "1x30"}, "StoreFillsUp critical"),
    "an old backlog": ({AGE: "90000+60x30", PAUSED: "0x30"}, "BacklogIsOld warning"),
    "an old and paused backlog": ({AGE: "90000+60x30", PAUSED: "7x30"}, "BacklogIsPaused warning"),
    "a short pause": ({PAUSED: "0x20 7x10"}, None),
    "some dead letters": ({FAILED: "150x30", UNKNOWN: "0x30", NOT_FOUND: "0x30"}, "DeferredCallsFailed warning"),
    "many dead letters": ({FAILED: "150x30", UNKNOWN: "60x30", NOT_FOUND: "0x30"}, "DeferredCallsFailed critical"),
    "many missing records": ({FAILED: "250x30", NOT_FOUND: "240x30"}, "DeferredCallsFailed warning"),
    "callbacks that flow": ({CALLBACKS: "5 9 " * 16}, None),
    "a stuck callback": ({CALLBACKS: "1x30"}, "CallbacksAreStuck warning"),
    "callbacks that pile up": ({CALLBACKS: "5000 4000 " * 16}, "CallbacksAreStuck warning"),
}


@pytest.mark.parametrize("case", OF_DEFERRED_CALLS)
def test_a_problem_of_deferred_calls_raises_one_alert(case: str, tmp_path: pathlib.Path) -> None:
    values, alert = OF_DEFERRED_CALLS[case]
    # Two proxies share the store, and report the same values.
    shown = [{"series": labelled(name, instance), "values": of} for name, of in values.items() for instance in ("one", "two")]
    shown.append({"series": labelled("tollgate_is_leader", "node"), "values": "1x30"})
    samples = [{"labels": '{{alertname="Tollgate{}",severity="{}"}}'.format(*alert.split()), "value": 1}] if alert else []
    check_rules(ALERTS, shown, tmp_path, 'count by (alertname, severity) (ALERTS{alertstate="firing"})', samples, "30m")


def test_a_refused_renewal_raises_an_alert_for_its_node(tmp_path: pathlib.Path) -> None:
    refused = 'tollgate_certificate_renewal_refused{port="clients"}'
    shown = [{"series": labelled(refused, instance), "values": of} for instance, of in (("one", "1x30"), ("two", "0x30"))]
    firing = 'count by (instance) (ALERTS{alertname="TollgateRenewalIsRefused",alertstate="firing"})'
    check_rules(ALERTS, shown, tmp_path, firing, [{"labels": '{instance="one"}', "value": 1}], "30m")


def test_alerts_fire_for_a_stranded_backlog_and_an_unreachable_store(cluster, fleet, tmp_path):
    for name in ("vendor/stranded", "vendor/storeless"):
        fleet.create(name, daily(1))
    fleet.acquire("vendor/stranded")
    (key := tmp_path / "key").write_text("k" * 32)
    postgres = [f"--store=postgres://tollgate@{free_address()}/tollgate", f"--store-key-file={key}"]
    with (
        vendor() as origin,
        Proxy(cluster, "vendor/stranded", origin, flags=[f"--store={tmp_path}/calls.db"]) as stopped,
        Proxy(cluster, "vendor/storeless", origin, flags=postgres) as storeless,
        Prometheus(cluster, [storeless]) as server,
    ):
        assert (stopped.defer("/200"), storeless.defer("/200")) == (202, 503)
        stopped.process.terminate()
        for alert, proxy in (("TollgateBacklogIsStranded", stopped), ("TollgateStoreIsDown", storeless)):
            server.until_found("query", query=f'ALERTS{{alertname="{alert}",proxy=~".*:{proxy.port}"}}')


def check_rules(alerts, shown, directory, query, samples, *times):
    tests = [{"expr": query, "eval_time": time, "exp_samples": samples} for time in times]
    test = {"interval": "1m", "input_series": shown, "promql_expr_test": tests}
    rules = directory / "test.yml"
    rules.write_text(json.dumps({"rule_files": [str(alerts)], "evaluation_interval": "1m", "tests": [test]}))
    promtool("test", "rules", rules)


def labelled(name, instance):
    """The series as Prometheus stores it."""
    name, _, labels = name.partition("{")
    labels = [f'job="{JOB}"', f'instance="{instance}"', *filter(None, [labels.rstrip("}")])]
    return f"{name}{{{','.join(labels)}}}"


def values(name, then, now):
    """Minute by minute: counters and what is used grow as they did, other gauges stay as they are."""
    grows = re.match(r"\w+_(total|count|sum|bucket|used)\b", name)
    return f"{now:f}+{max(now - then, 0) if grows else 0:f}x{MINUTES}"


def test_every_query_of_the_grafana_dashboard_finds_something(cluster, fleet):
    stopped = threading.Event()

    def work():
        # Prometheus scrapes once a second, so more work would add nothing.
        while not stopped.wait(0.5):
            fleet.work()
            fleet.acquire("vendor/paused")
            proxy.call("/503")
            # This vendor serves few calls, so its rate is reduced.
            for status in 200, 429, 429, 429, 429:
                feedback = permit_pb2.VendorFeedback(status=status)
                report = permit_pb2.ReportFeedbackRequest(resource="vendor/stricter", feedback=feedback)
                fleet.node.permits.ReportFeedback(report, timeout=30)

    fleet.create("vendor/stricter", daily(1_000_000))
    fleet.create("vendor/proxied", daily(1_000_000))
    fleet.create("vendor/hangs", slots(1))
    unanswered = permit_pb2.ReleasePermitRequest(permit_id=fleet.acquire("vendor/hangs").granted.permit_id, unanswered=True)
    fleet.node.permits.ReleasePermit(unanswered, timeout=30)
    worker = threading.Thread(target=work)
    with (
        vendor() as origin,
        Proxy(cluster, "vendor/proxied", origin, flags=[f"--store={cluster.directory}/calls.db"]) as proxy,
        Prometheus(cluster, [proxy]) as server,
    ):
        assert proxy.defer("/400") == 202
        worker.start()
        try:
            dashboard = json.loads((DEPLOY / "grafana" / "tollgate.json").read_text())
            queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
            assert len(queries) > 10
            for query in queries:
                server.until_found("query", query=with_variables(query))
            for variable in dashboard["templating"]["list"]:
                if variable["type"] == "query":
                    metric, label = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["definition"]).groups()
                    parameters = {"match[]": with_variables(metric)}
                    server.until_found(f"label/{label}/values", **parameters)
        finally:
            stopped.set()
            worker.join()


def with_variables(query):
    for name, value in VARIABLES.items():
        query = query.replace(name, value)
    assert "$" not in query
    return query
