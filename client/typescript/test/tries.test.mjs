// The error that a caller gets after several failed attempts.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Fault } from "../dist/esm/cluster/fault.js";
import { Tries } from "../dist/esm/cluster/tries.js";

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
