"""SDKs that follow URLs in responses stay on the proxy."""

import io
import json
import shutil
import subprocess
from pathlib import Path

import pytest
from anthropic import Anthropic
from github import Auth, Github
from google import genai

from harness import PATIENCE_S
from rig import ROOMY
from vendors.canned import Canned
from vendors.process import VendorProcess


def start(rig, preset, bodies, config=""):
    """Starts a vendor that responds with these bodies, and a proxy in front of it."""
    vendor = rig.enter_context(VendorProcess(Canned(bodies)))
    return vendor, rig.start(f'preset = "{preset}"' + ROOMY, f"allow_private = true\n{config}", origin=vendor.origin)


def proxied_paths(vendor):
    assert vendor.read("complaints") == []
    return vendor.read("paths")


def test_pygithub_follows_the_url_of_a_record(rig):
    repository = {"url": "ORIGIN/repos/acme/site", "html_url": "https://github.example/acme/site"}
    vendor, proxy = start(rig, "github", {"issues": json.dumps([{"number": 7}]), "/": json.dumps(repository)})
    found = Github(base_url=f"http://{proxy.address}{proxy.prefix}", auth=Auth.Token("secret")).get_repo("acme/site")
    assert (found.html_url, [issue.number for issue in found.get_issues()]) == (repository["html_url"], [7])
    assert proxied_paths(vendor) == ["/repos/acme/site", "/repos/acme/site/issues"]


def test_anthropic_fetches_the_results_of_a_batch(rig):
    path = "/v1/messages/batches/msgbatch_1"
    batch = {"id": "msgbatch_1", "processing_status": "ended", "results_url": f"ORIGIN{path}/results"}
    result = {"custom_id": "first", "result": {"type": "expired"}}
    vendor, proxy = start(rig, "anthropic", {"results": json.dumps(result) + "\n", "/": json.dumps(batch) + "\n"})
    sdk = Anthropic(api_key="secret", base_url=f"http://{proxy.address}{proxy.prefix}")
    assert [each.custom_id for each in sdk.messages.batches.results("msgbatch_1")] == ["first"]
    assert proxied_paths(vendor) == [path, f"{path}/results"]


@pytest.mark.skipif(not shutil.which("npm"), reason="Node is missing")
@pytest.mark.parametrize("way", ["oauth", "soap"])
def test_jsforce_calls_the_instance_that_its_login_names(rig, way):
    token = {"access_token": "T", "instance_url": "ORIGIN", "id": "ORIGIN/id/00D/005", "done": True, "records": []}
    session = "<serverUrl>ORIGIN/services/Soap/u/50.0/00D</serverUrl><sessionId>T</sessionId>"
    session += "<organizationId>00D</organizationId><userId>005</userId>"
    bodies = {"/Soap/": f"<result>{session}</result>", "/": json.dumps(token)}
    # After a SOAP login, jsforce keeps only the host of the URL.
    vendor, proxy = start(rig, "salesforce:developer", bodies, 'path = "/"' if way == "soap" else "")
    url = f"http://{proxy.address}{'' if way == 'soap' else proxy.prefix}"
    subprocess.run(["node", Path(__file__).with_name("jsforce.mjs"), url, way], check=True, timeout=PATIENCE_S)
    assert [path.endswith("/query") for path in proxied_paths(vendor)] == [False, True]


def test_the_url_of_a_resumable_upload_leads_to_the_proxy(rig):
    proxy, path = rig.start(), "/upload/files?upload_id=7"
    rig.vendor.script = lambda call: call.answer(b"", 200, {"X-Goog-Upload-URL": rig.vendor.origin + path})
    assert proxy.call("/upload/files", "POST").headers["x-goog-upload-url"] == f"http://{proxy.address}{proxy.prefix}{path}"


def test_geminis_python_sdk_uploads_a_file_although_the_proxy_requires_tokens(rig):
    credential = f'credential = [{{ file = "{rig.secret("key", "s3cret-key")}" }}]'
    proxy, path = rig.start(ROOMY, credential, "--require-tokens"), "/upload/v1beta/files?upload_id=7"
    token = rig.token("app", f"--resource={rig.resource}")
    headers = {"X-Goog-Upload-URL": rig.vendor.origin + path, "X-Goog-Upload-Status": "final"}
    rig.vendor.script = lambda call: call.answer(b'{"file": {"name": "files/a"}}', 200, headers)
    base_url = f"http://{proxy.address}{proxy.prefix}"

    for key, options in [
        (token, {}),
        (token, {"client_args": {"headers": {"Tollgate-Token": token}}}),
        ("key", {"client_args": {"headers": {"Authorization": f"Bearer {token}"}}}),
        ("key", {"headers": {"Tollgate-Token": token, "Tollgate-Keep": "links"}}),
    ]:
        client = genai.Client(api_key=key, http_options={"base_url": base_url, **options})
        assert client.files.upload(file=io.BytesIO(b"hello"), config={"mime_type": "text/plain"}).name == "files/a"
    assert len(rig.vendor.calls) == 8
    assert not any(token in str(headers) for _, _, headers in rig.vendor.calls)

    javascript = {"x_goog_api_key": token, "x_goog_api_client": "google-genai-sdk/1.30.0 gl-node/v22.21.0"}
    assert proxy.call("/upload/v1beta/files", "POST", **javascript).headers["x-goog-upload-url"] == base_url + path
