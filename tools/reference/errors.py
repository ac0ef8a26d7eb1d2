"""The page of errors: the codes come from the source, and their meanings from descriptions.toml."""

import re
from collections import defaultdict
from collections.abc import Iterator
from http import HTTPStatus

from markup import fenced, sentence, table, ticks
from program import help_of
from source import Undescribed, calls, capitalised_strings, code, described, product_files

EXAMPLE = """\
$ curl -s -H 'content-type: application/json' -d '{"resource": "no/such"}' http://127.0.0.1:7600/v1/permits | jq -r .error.reason
RESOURCE_NOT_FOUND"""


def page() -> Iterator[str]:
    yield "# Errors"
    yield fenced("console", EXAMPLE)
    yield "Programs should rely on the codes of this page, because messages can change. A denied permit is not an error."
    yield "## API"
    yield (
        "Over gRPC, the reason is in a `google.rpc.ErrorInfo`. The HTTP statuses are those of the [routes under `/v1`](http.md). "
        "Clients add [errors of their own](clients.md)."
    )
    yield table(["reason", "gRPC status", "HTTP", "meaning"], api_rows())
    proxy_files = product_files(*(f"server/proxy/{crate}/src/**/*.rs" for crate in ("core", "deferred", "host")))
    statuses = proxy_statuses(proxy_files)
    yield "## Proxy"
    yield (
        "If the proxy responds instead of the vendor, the header `Tollgate-Error` and the field `error.reason` have one of these "
        "codes. Errors of the vendor pass through without that header."
    )
    rows = ((ticks(name), ", ".join(sorted(statuses[name])), text) for name, text in described("proxy", statuses).items())
    yield table(["code", "HTTP", "meaning"], rows)
    yield "## Proxy health"
    yield (
        "A proxy's `/healthz` fails while an upstream has one of these problems. The dashboard, `tollgate top` and the label "
        "`state` of `tollgate_proxied_upstream` show the same word, or `WORKING`."
    )
    yield table(["problem", "when"], health_rows(proxy_files))
    yield (
        "The most frequent failure counts only if at least ten calls, and a quarter of all calls, failed in the last minute. "
        "If it is another error of the proxy that needs an operator, such as `STORE_FULL`, its code is the problem. "
        "A problem that comes from the last calls ends when the vendor serves a call, or after 5 minutes. "
        "An outage of the cluster or the store is no problem once it has ended. "
        "An upstream also has the problem `NO_ACCESS_TOKEN` while its proxy cannot get an "
        "[OAuth access token](proxy/credentials.md#oauth)."
    )
    yield "## Exit codes"
    yield from exit_codes()


def api_rows() -> Iterator[tuple[str, str, str, str]]:
    text = code("server/cluster/node/src/status.rs")
    constants = dict(re.findall(r'const (\w+): &str = "(\w+)";', text))
    status_names = dict(re.findall(r'Code::(\w+) => "(\w+)"', code("server/common/net/src/grpc.rs")))
    statuses: defaultdict[str, set[str]] = defaultdict(set)
    for status, quoted, constant in re.findall(r'\(\s*Code::(\w+),\s*(?:"(\w+)"|([A-Z_]+)\b)', text):
        statuses[quoted or constants[constant]].add(status)
    if unread := capitalised_strings(text) - statuses.keys():
        raise Undescribed(f"server/cluster/node/src/status.rs: cannot find the status of {', '.join(sorted(unread))}")
    for reason, meaning in described("api", statuses).items():
        grpc = sorted(statuses[reason])
        http = sorted(number for status in grpc for number in http_statuses(status))
        yield ticks(reason), ticks(*(status_names[status] for status in grpc)), ", ".join(http), meaning


def http_statuses(grpc_status: str) -> set[str]:
    text = code("server/cluster/node/src/http/plain/error.rs")
    arms = re.findall(rf"Code::{grpc_status}\b[^=\n]*=> StatusCode::(\w+)", text) or re.findall(r"_ => StatusCode::(\w+)", text)
    return {str(HTTPStatus[name].value) for name in arms}


def proxy_statuses(files: dict[str, str]) -> dict[str, set[str]]:
    """Returns the HTTP statuses of each code. The errors in the modules about health never reach a caller."""
    text = "\n".join(text for path, text in files.items() if "/health" not in path)
    found = [arguments[:2] for _, arguments in calls(text, "ProxyError::new")]
    found += [["StatusCode::SERVICE_UNAVAILABLE", arguments[0]] for _, arguments in calls(text, "ProxyError::unavailable")]
    statuses: defaultdict[str, set[str]] = defaultdict(set)
    for status, reason in found:
        name = reason_code(reason)
        if name and status.startswith("StatusCode::"):
            # Python has an older name for 413.
            status = status.removeprefix("StatusCode::").replace("PAYLOAD_TOO_LARGE", "REQUEST_ENTITY_TOO_LARGE")
            statuses[name].add(str(HTTPStatus[status].value))
        elif [status, reason] != ["StatusCode::SERVICE_UNAVAILABLE", "reason"]:  # the body of `ProxyError::unavailable`
            raise Undescribed(f"cannot read the status and the code of the proxy's ProxyError::new({status}, {reason}, …)")
    return statuses


def reason_code(expression: str) -> str:
    """Returns `TOO_LATE` for `Reason::TooLate`, and an empty string for any other expression."""
    variant = re.fullmatch(r"Reason::(\w+)", expression)
    return re.sub(r"\B(?=[A-Z])", "_", variant[1]).upper() if variant else ""


def health_rows(files: dict[str, str]) -> Iterator[tuple[str, str]]:
    text = "\n".join(text for path, text in files.items() if "/health" in path)
    words = {reason_code(reason) for reason in re.findall(r"\bReason::\w+", text)}
    # These errors count as TOKEN_REJECTED.
    words -= {"UNAUTHENTICATED", "NOT_PERMITTED"}
    # The health check leaves out these calls.
    words -= {"JOB_IN_LINE"}
    # The leader reports these problems, and the last stands in for an unknown reason.
    words |= {"GONE", "BACKLOG_STRANDED", "CALLS_FAIL"}
    return ((ticks(word), text) for word, text in described("health", words).items())


def exit_codes() -> Iterator[str]:
    note = next(note for note in help_of().notes if note.startswith("Exit codes:"))
    listed = re.findall(r"^  (\d+)  (.*(?:\n {3,}.*)*)", note, re.M)
    in_source = set(re.findall(r"^    \w+ = (\d+),", code("server/commands/cli/src/failure.rs"), re.M))
    if missing := in_source - {number for number, _ in listed}:
        raise Undescribed(f"`tollgate --help` does not explain the exit code {', '.join(sorted(missing))}")
    yield table(["code", "meaning"], ((number, sentence(re.sub(r"\n +", "; ", text))) for number, text in listed))
    yield from (sentence(line) for line in note.splitlines()[1:] if not line.startswith(" "))
    yield 'With `--output json`, a command that fails also prints `{"error": …}` to standard output, in the form of HTTP errors.'
