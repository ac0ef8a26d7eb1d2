// A program without a listener for SIGTERM drains and reports its calls, and then ends as it would have.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { FakeCluster } from "./fake.mjs";

const PRELUDE = `
import { createRequire } from "node:module";
import { Client } from "tollgate-client";
const client = new Client();
const hang = (client) => new Promise((running) => client.call("a", () => new Promise(() => running())));
const terminate = () => process.kill(process.pid, "SIGTERM");
const listeners = () => process.listenerCount("SIGTERM");
setInterval(() => {}, 1_000);
`;

/** Runs a program to its end. Returns its signal or exit code, its output, and the permits that it left unanswered. */
async function run(t, program, { env, ...settings } = {}) {
  const cluster = Object.assign(await FakeCluster.start(1), settings);
  t.after(() => cluster.stop());
  const child = spawn(process.execPath, ["--input-type=module", "-e", PRELUDE + program], {
    cwd: new URL(".", import.meta.url),
    env: { ...process.env, TOLLGATE_NODES: cluster.nodes.join(), TOLLGATE_CLIENT_DRAIN: "100ms", ...env },
    stdio: ["ignore", "pipe", "inherit"],
  });
  t.after(() => child.kill("SIGKILL"));
  const [output, [code, signal]] = await Promise.all([child.stdout.toArray(), once(child, "exit")]);
  const unanswered = [...cluster.told.values()].filter(({ unanswered }) => unanswered).length;
  return { end: signal ?? code, output: output.join("").trim(), unanswered, held: cluster.held.size };
}

/** Gives the reports a minute instead of a second, so that a busy machine cannot cut them short. */
const PATIENT = `
const setTimer = setTimeout;
globalThis.setTimeout = (work, delay) => setTimer(work, delay === 900 ? 60_000 : delay);
`;

const OPTIONS = { timeout: 120_000 };

test("SIGTERM releases the running calls of two copies of the package as unanswered", OPTIONS, async (t) => {
  const program = `
    const { Client: Other } = createRequire(process.cwd() + "/")("tollgate-client");
    await hang(client);
    await hang(new Other());
    const late = () => console.log("a call has started or failed");
    new Client().call("a", late).catch(late);
    client.pipeline("a", [1], { deadLetters: late }, late).catch(late);
    // This denial takes long enough for the two requests above to be sent.
    await client.permit("a").catch(() => {});
    process.emit("SIGTERM");
    new Client().call("a", late).catch(late);`;
  const { end, output, unanswered } = await run(t, PATIENT + program, { slots: 2 });
  assert.deepEqual([end, output, unanswered], ["SIGTERM", "", 2]);
});

test("the program ends although the cluster does not respond", OPTIONS, async (t) => {
  const faults = [{ method: "ReleasePermit", fault: () => new Promise(() => {}) }];
  const { end, held } = await run(t, "await hang(client); terminate();", { faults });
  assert.deepEqual([end, held], ["SIGTERM", 1]);
});

test("the client handles SIGTERM only while it holds slots and no other handler exists", OPTIONS, async (t) => {
  const program = `
    const counts = [listeners()];
    const count = () => new Promise(setImmediate).then(() => counts.push(listeners()));
    const own = () => {};
    await new Client({ reportOnSigterm: false }).permit("a");
    await count();
    process.once("SIGTERM", own);
    const permit = await client.permit("a");
    await count();
    process.off("SIGTERM", own);
    await count();
    await permit.release();
    while (listeners() > 0) await new Promise(setImmediate);
    await hang(client);
    // As signal-exit does, this listener raises the signal again if it is the only one.
    process.on("SIGTERM", function alone() {
      console.log(...counts, listeners());
      process.off("SIGTERM", alone);
      terminate();
    });
    terminate();`;
  const { end, output, unanswered } = await run(t, program);
  assert.deepEqual([end, output, unanswered], ["SIGTERM", "0 0 1 1 1", 0]);
});

test("a signal is not lost if the last permit is released before Node dispatches it", OPTIONS, async (t) => {
  const program = `const permit = await client.permit("a"); terminate(); await permit.release();`;
  assert.equal((await run(t, program)).end, "SIGTERM");
});

test("SIGTERM releases nothing if reporting is disabled", OPTIONS, async (t) => {
  const { end, held } = await run(t, "await hang(client); terminate();", { env: { TOLLGATE_REPORT_ON_SIGTERM: "0" } });
  assert.deepEqual([end, held], ["SIGTERM", 1]);
});

test("SIGTERM keeps the slot of a call that is still reading a recorded response", OPTIONS, async (t) => {
  const program = `client.call("a", (permit) => new Promise(() => permit.answered({ status: 200 }) && terminate()));`;
  assert.equal((await run(t, PATIENT + program)).unanswered, 1);
});

/** With this drain, a program that waits in vain fails its test by the timeout. */
const ENDLESS = { env: { TOLLGATE_CLIENT_DRAIN: "1h" } };

test("SIGTERM lets a call end and its result be stored, and starts no other", OPTIONS, async (t) => {
  const program = `
    const pause = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
    // The second signal comes too soon to count.
    const work = () => (process.emit("SIGTERM"), process.emit("SIGTERM"), pause(1_200).then(() => "result"));
    client.call("a", work).then(console.log).then(() => client.call("a", () => console.log("next"))).catch(console.log);`;
  const result = await run(t, PATIENT + program, ENDLESS);
  assert.deepEqual(result, { end: "SIGTERM", output: "result", unanswered: 0, held: 0 });
});

test("a program that keeps taking work ends its drain", OPTIONS, async (t) => {
  const program = `
    await hang(client);
    process.emit("SIGTERM");
    setInterval(() => client.call("a", () => console.log("a call has started")), 10);`;
  const { end, output, unanswered } = await run(t, PATIENT + program, ENDLESS);
  assert.deepEqual([end, output, unanswered], ["SIGTERM", "", 1]);
});

test("a later SIGTERM ends the drain", OPTIONS, async (t) => {
  assert.equal((await run(t, "await hang(client); setInterval(terminate, 200);", ENDLESS)).end, "SIGTERM");
});

test("SIGTERM waits for no lock, unread body, timed-out call or call that needs a permit", OPTIONS, async (t) => {
  const program = `
    const kept = [await client.permit("a"), await client.call("a", () => new Response(new ReadableStream()))];
    await client.call("a", { timeout: 1 }, () => new Promise(() => {})).catch(() => {});
    client.call("a", () => (terminate(), new Client().call("a", () => {})));`;
  const { end, unanswered } = await run(t, PATIENT + program, { ...ENDLESS, slots: 4 });
  assert.deepEqual([end, unanswered], ["SIGTERM", 4]);
});

test("no call starts after a close that SIGTERM has interrupted", OPTIONS, async (t) => {
  const program = `
    const closing = new Client({ drain: 0, deadline: 200 });
    await new Promise((running) => closing.call("a", { deadline: 60_000 }, () => new Promise(running)).catch(() => {}));
    client.call("a", async () => {
      const closed = closing.close();
      await new Promise(setImmediate);
      process.emit("SIGTERM");
      await closed;
      closing.call("a", () => console.log("a call has started"));
    });`;
  const { end, output } = await run(t, program, ENDLESS);
  assert.deepEqual([end, output], ["SIGTERM", ""]);
});
