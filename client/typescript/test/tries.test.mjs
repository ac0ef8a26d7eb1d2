// The error that a caller gets after several failed attempts.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { Client } from "tollgate-client";
import { Fault } from "../dist/esm/cluster/fault.js";
import { Tries } from "../dist/esm/cluster/tries.js";
import { giveUpWhen } from "./fake.mjs";

const NODE = "http://node:7600";
const OF_NODE = Fault.ofCall({ message: "no leader", reason: "NO_LEADER" });
const OF_BALANCER = Fault.ofNode(NODE, 503, { message: "no healthy upstream" });
const REFUSED = Fault.ofNetwork(NODE, { code: "ECONNREFUSED" });
const WRONG_PORT = Fault.ofOtherService(NODE, "it sends a web page");
const TIMEOUT = Fault.ofStream("no answer within 300 ms", false);

test("the error names the most useful cause", () => {
  for (const [first, last, reported] of [
    [OF_BALANCER, TIMEOUT, OF_BALANCER],
    [OF_BALANCER, REFUSED, REFUSED],
    [OF_NODE, REFUSED, OF_NODE],
    [REFUSED, OF_NODE, OF_NODE],
    [WRONG_PORT, TIMEOUT, TIMEOUT],
  ]) {
    const tries = new Tries(5_000, { size: 3, hasAnswered: true });
    for (const fault of [first, last]) tries.pauseAfter(NODE, fault, fault === TIMEOUT);
    const { message } = tries.error();
    assert.ok(message.includes(reported.message), message);
  }
});

test("a timeout whose timer fires a little early does not hide the cause", async (t) => {
  let time = performance.now();
  t.mock.method(performance, "now", () => time);
  const wallOffset = Date.now() - time;
  t.mock.method(Date, "now", () => time + wallOffset);
  let requests = 0;
  const balancer = createServer((request, response) => {
    if (!request.url.endsWith("ListResources")) return;
    if (++requests === 1) response.writeHead(503).end("no healthy upstream");
    else time += Number(request.headers["connect-timeout-ms"]) - 1;
  });
  await once(balancer.listen(0, "127.0.0.1"), "listening");
  t.after(() => balancer.close().closeAllConnections());
  giveUpWhen(t, () => requests >= 2);

  const client = new Client({ nodes: `127.0.0.1:${balancer.address().port}` });
  const listed = client.request("ResourceService/ListResources", {}, { idempotent: true });
  await assert.rejects(listed, /no healthy upstream/);
  await client.close();
});
