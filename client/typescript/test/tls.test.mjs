// A real node with the certificate of `tollgate init`, which names only its IP address.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import http2 from "node:http2";
import { createConnection } from "node:net";
import { networkInterfaces, tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { Client } from "tollgate-client";
import { freePorts } from "./cluster.mjs";
import { until } from "./fake.mjs";

const hasIpv6 = Object.values(networkInterfaces()).some((all) => all.some(({ address }) => address === "::1"));

function isListening(host, port) {
  const socket = createConnection(port, host.replace(/[[\]]/g, ""));
  return new Promise((resolve) => {
    socket.once("connect", () => resolve(true)).once("error", () => resolve(false));
  }).finally(() => socket.destroy());
}

/** Starts one node on `host`. Returns a client of it. */
async function startSecured(t, host) {
  const cwd = mkdtempSync(join(tmpdir(), "tollgate-tls-"));
  const ports = await freePorts(3);
  const nodes = `${host}:${ports[0]}`;
  execFileSync(process.env.TOLLGATE, ["init", nodes], { cwd, stdio: "pipe" });
  const [config] = globSync(`${cwd}/secrets/*/tollgate.toml`);
  // The node would take the two ports after the first, which may be in use.
  const withFreePorts = (text, port) => (port > ports[0] ? `:${ports[port - ports[0]] ?? port}` : text);
  writeFileSync(config, readFileSync(config, "utf8").replace(/:(\d{5})\b/g, withFreePorts));
  const node = spawn(process.env.TOLLGATE, ["server", "--config", config], {
    cwd,
    stdio: "ignore",
  });
  node.once("exit", () => rmSync(cwd, { recursive: true }));
  t.after(() => node.kill("SIGKILL"));
  // A client that has never reached a node gives up after a few seconds, whatever its deadline.
  await until(() => isListening(host, ports[0]));
  process.env.TOLLGATE_CA = join(cwd, "secrets/ca.pem");
  return new Client({ nodes, token: readFileSync(join(cwd, "secrets/administrator.token"), "utf8"), deadline: 60_000 });
}

for (const [host, skip] of [
  ["127.0.0.1", false],
  ["[::1]", !hasIpv6],
]) {
  test(`requests and the stream reach a node with TLS at ${host}`, { skip }, async (t) => {
    const connect = t.mock.method(http2, "connect");
    const client = await startSecured(t, host);
    await client.request("ResourceService/ListResources", {}, { idempotent: true });
    const resource = { name: "a", limits: [{ name: "slots", concurrency: { slots: 1 } }] };
    await client.request("ResourceService/CreateResource", { resource });
    await until(async () => {
      assert.equal(await client.call("a", () => "done"), "done");
      return connect.mock.calls.some(({ result }) => result?.alpnProtocol === "h2");
    });
    await client.close();
  });
}
