// The recipe of the guide to job queues, as it is printed, and the full example: with a real Redis, and a node that denies each job once.
import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Queue } from "bullmq";
import { freePorts } from "../../test/cluster.mjs";
import { says, startAll, until } from "../../test/fake.mjs";

const GUIDE = readFileSync(new URL("../../../../docs/guides/job-queues.md", import.meta.url), "utf8");
const [, RECIPE] = /^```js\n(.*?)^```/ms.exec(GUIDE);

const example = (options) => `
import { startWorker } from "./worker.mjs";
const work = async (job, permit) => permit.answered(await fetch(process.env.CRM)).status;
startWorker("crm", "hubspot/acme", work, { connection: { host: "127.0.0.1", port: 6379 }, ${options} });
`;

const skip = spawnSync("redis-server", ["--version"]).error ? "redis-server is missing" : false;

for (const [name, program, expected] of [
  ["the recipe waits only when a job returns", RECIPE, [0, 2]],
  ["the example waits only when a job returns", example(""), [0, 2]],
  ["the example can also wait at the first start", example("firstWait: 1_000"), [1, 2]],
]) {
  test(name, { skip }, async (t) => {
    const { cluster, url, seen, sent } = await startAll(t, [says(200)]);
    const starts = () => [...new Map(sent("AcquirePermit").map((request) => [request.requestId, request])).values()];
    const grant = cluster.AcquirePermit.bind(cluster);
    cluster.AcquirePermit = (...call) => (starts().length === 1 ? { denied: { retryAfter: "0.1s" } } : grant(...call));

    const [port] = await freePorts(1);
    const redis = spawn("redis-server", ["--port", String(port), "--bind", "127.0.0.1", "--save", ""], {
      stdio: "ignore",
    });
    const queue = new Queue("crm", { connection: { host: "127.0.0.1", port } }).on("error", () => {});
    let worker;
    try {
      const job = await queue.add("sync", { id: 1 });
      worker = spawn(process.execPath, ["--input-type=module", "--eval", program.replace("6379", port)], {
        cwd: new URL(".", import.meta.url),
        env: { ...process.env, TOLLGATE_NODES: cluster.nodes.join(), CRM: url.replace(/\/$/, "") },
        stdio: ["ignore", "ignore", "inherit"],
      });
      await until(() => job.isCompleted(), "the job is done", 120_000);
    } finally {
      worker?.kill("SIGKILL");
      await queue.close();
      redis.kill();
    }
    assert.equal(seen.length, 1);
    assert.deepEqual(
      starts().map(({ maxWait }) => Math.round(Number.parseFloat(maxWait ?? "0"))),
      expected,
    );
    assert.equal(new Set(starts().map(({ jobId }) => jobId)).size, 1);
  });
}
