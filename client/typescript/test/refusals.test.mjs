// What the cluster refuses: permits, and parts of releases.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "tollgate-client";
import { FakeCluster } from "./fake.mjs";

async function start(t, options) {
  const cluster = await FakeCluster.start(1);
  t.after(() => cluster.stop());
  t.mock.method(console, "warn", () => undefined);
  return { cluster, client: new Client({ nodes: cluster.nodes, ...options }) };
}

test("a denial names the calls that are held", async (t) => {
  const { cluster, client } = await start(t);
  const calls = { key: "", operation: "get", consumer: "", subject: "jane" };
  const named = { operation: "get", subject: "jane" };
  for (const [reason, sent, expected] of [
    ["PAUSED", named, { calls, message: /some calls of hubspot are paused/ }],
    ["PACED", named, { calls, message: /calls of hubspot with operation "get" and subject "jane" are paced/ }],
    ["PAUSED", undefined, { calls: undefined, message: /hubspot is paused/ }],
  ]) {
    cluster.AcquirePermit = () => ({ denied: { reason: `DENIAL_REASON_${reason}`, resource: "hubspot", calls: sent } });
    await assert.rejects(client.permit("hubspot"), expected);
  }
});
