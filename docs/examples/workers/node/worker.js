const { randomUUID } = require("node:crypto");
const { promisify } = require("node:util");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");

const definition = loader.loadSync("tollgate/v1/permit.proto", { includeDirs: ["proto"], keepCase: true, enums: String });
const { PermitService } = grpc.loadPackageDefinition(definition).tollgate.v1;
const retries = { methodConfig: [{
  name: [{ service: "tollgate.v1.PermitService" }],
  retryPolicy: { maxAttempts: 5, initialBackoff: "0.1s", maxBackoff: "1s", backoffMultiplier: 2, retryableStatusCodes: ["UNAVAILABLE"] },
}] };
const permits = new PermitService("ipv4:127.0.0.1:7600,127.0.0.1:7610,127.0.0.1:7620", grpc.credentials.createInsecure(),
  { "grpc.service_config": JSON.stringify(retries), "grpc.max_reconnect_backoff_ms": 1000 });
const acquirePermit = promisify(permits.AcquirePermit.bind(permits));
const releasePermit = promisify(permits.ReleasePermit.bind(permits));
const ms = (duration) => (duration ? Number(duration.seconds) * 1e3 + duration.nanos / 1e6 : 0);

async function main() {
  for (let late = true; late; ) {
    const sent = performance.now();
    const { granted, denied } = await acquirePermit({
      resource: "hubspot/acme", operation: "search", request_id: randomUUID(), max_wait: { seconds: 30 } });
    if (denied) throw new Error(`no permit within 30 s: ${denied.limit}`);
    late = granted.use_within && performance.now() - sent >= ms(granted.waited) + ms(granted.use_within);
    console.log(late ? "too late: ask again" : "call HubSpot now");
    await releasePermit({ permit_id: granted.permit_id, outcome: late ? "OUTCOME_NOT_SENT" : "OUTCOME_OK" });
  }
  permits.close();
}

main();
