// Calls a vendor under a permit. gRPC chooses the node and retries. The lease is never renewed, so the call must end within it.
//
// Usage, beside the directory proto: worker.js RESOURCE URL [OPERATION]. VENDOR_TOKEN is sent to the vendor.
const { randomUUID } = require("node:crypto");
const { readFileSync } = require("node:fs");
const { promisify } = require("node:util");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");

const NODES = process.env.TOLLGATE_NODES ?? "127.0.0.1:7600,127.0.0.1:7610,127.0.0.1:7620";
const UNREACHED = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "EHOSTUNREACH", "ENETUNREACH", "UND_ERR_CONNECT_TIMEOUT"];
const definition = loader.loadSync("tollgate/v1/permit.proto", { includeDirs: ["proto"], keepCase: true, enums: String });
const { PermitService } = grpc.loadPackageDefinition(definition).tollgate.v1;
const stub = new PermitService(`ipv4:${NODES}`, grpc.credentials.createInsecure(), {
  "grpc.service_config": readFileSync("proto/service_config.json", "utf8"),
  "grpc.default_authority": "tollgate",
  "grpc.enable_http_proxy": 0,
  "grpc.max_reconnect_backoff_ms": 1_000,
  "grpc.keepalive_time_ms": 10_000,
  "grpc.keepalive_timeout_ms": 5_000,
  "grpc.keepalive_permit_without_calls": 1,
});
const ms = (duration) => Number(duration?.seconds ?? 0) * 1e3 + (duration?.nanos ?? 0) / 1e6;

/** Returns the vendor's response and its body. The labels are `resource`, and any of `operation`, `endpoint`, `consumer` and `subject`. */
async function call(request, labels) {
  const { permit, msLeft } = await acquire(request, labels);
  if (!labels.operation && !labels.endpoint) labels = { ...labels, endpoint: endpoint(request) }; // Only for ReportFeedback, which has no path.
  let report = { outcome: "OUTCOME_TIMEOUT", unanswered: true };
  try {
    // A redirect would be a second call without a permit.
    const response = await fetch(request, { redirect: "manual", signal: AbortSignal.timeout(msLeft) });
    const body = Buffer.from(await response.arrayBuffer());
    const headers = Object.fromEntries([...response.headers].filter(([name]) => name !== "set-cookie"));
    report = { feedback: { status: response.status, headers, body: response.status >= 400 && body.length <= 8192 ? body : undefined } };
    return { response, body };
  } catch (error) {
    if (UNREACHED.includes(error.cause?.code)) report = { outcome: "OUTCOME_SERVER_ERROR" };
    throw error;
  } finally {
    // A failure must not hide the vendor's response, and the permit expires anyway.
    await release(permit, report, labels).catch((error) => console.error(`could not report the outcome: ${error}`));
  }
}

/** Returns a permit, and the time that its call may take. */
async function acquire(request, labels) {
  const { pathname, search } = new URL(request.url);
  while (true) {
    const ask = { ...labels, request_id: randomUUID(), max_wait: { seconds: 30 }, method: request.method, path: pathname + search };
    const sentAt = performance.now();
    const { granted: permit, denied } = await rpc("AcquirePermit", ask);
    if (denied) throw new Error(`no permit: ${JSON.stringify(denied)}`);
    const age = performance.now() - sentAt - ms(permit.waited);
    const lease = permit.lease ? ms(permit.lease) : 300_000;
    const isLate = permit.use_within && age >= ms(permit.use_within);
    // A failover can use up much of the lease. Its last tenth is for the release.
    if (!isLate && age < lease / 2) return { permit, msLeft: Math.floor(0.9 * lease - age) };
    await release(permit, { outcome: "OUTCOME_NOT_SENT" }, labels);
  }
}

async function release({ permit_id, key }, report, labels) {
  try {
    await rpc("ReleasePermit", { ...report, permit_id });
  } catch (error) {
    if (error.code !== grpc.status.FAILED_PRECONDITION) throw error;
    // PERMIT_ENDED: the cluster has forgotten the call's labels, but its result still counts.
    await rpc("ReportFeedback", { ...labels, permit_id, key, outcome: report.outcome, feedback: report.feedback });
  }
}

/** Names a call much as the node does, such as `GET /v3/contacts/*`: without ids or secrets, and within 200 bytes. */
function endpoint(request) {
  const segments = new URL(request.url).pathname.split("/").filter(Boolean).slice(0, 7);
  const names = segments.map((segment) => (/^([A-Za-z_.$:-]{1,24}|v[0-9.]{1,4})$/.test(segment) ? segment : "*"));
  return `${request.method} /${names.join("/")}`;
}

function rpc(method, request) {
  return promisify(stub[method]).call(stub, request, { deadline: Date.now() + 60_000 });
}

const [resource, url, operation] = process.argv.slice(2);
call(new Request(url, { headers: { authorization: `Bearer ${process.env.VENDOR_TOKEN}` } }), { resource, operation })
  .then(({ response }) => console.log(response.status))
  .finally(() => stub.close());
