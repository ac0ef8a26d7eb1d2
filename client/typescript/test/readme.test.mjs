import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { Cluster } from "./cluster.mjs";

const skip = process.env.TOLLGATE ? false : "TOLLGATE names no binary";
const root = new URL("..", import.meta.url).pathname;

test("the README's program and the tour compile and run", { skip }, async () => {
  const readme = readFileSync(`${root}README.md`, "utf8");
  const programs = [...readme.matchAll(/^```ts\n(.*?)^```/gms)].map(([, program]) => program);
  const tour = readFileSync(`${root}examples/tour.mts`, "utf8");
  const cluster = await Cluster.start();
  try {
    for (const name of ["hubspot/acme", "clearbit/acme", "apollo/acme", "lookups"]) {
      await cluster.define(name, [{ name: "slots", concurrency: { slots: 10 } }]);
    }
    // In the package, which finds itself by its name.
    const files = Object.entries({ readme: programs.join("\n"), tour }).map(([name, text]) => {
      writeFileSync(`${root}dist/${name}.mts`, text.replace("http://127.0.0.1:7602/livez", cluster.probe));
      return `${root}dist/${name}.mts`;
    });
    const options = [
      "--module",
      "nodenext",
      "--target",
      "es2022",
      "--lib",
      "es2022,dom",
      "--types",
      "node",
      "--strict",
    ];
    execFileSync("npx", ["tsc", "--ignoreConfig", ...options, ...files], {
      cwd: root,
      stdio: "inherit",
    });
    const env = { ...process.env, TOLLGATE_NODES: cluster.nodes.join() };
    const run = (name) => {
      const { status, stdout, stderr } = spawnSync(process.execPath, [`${root}dist/${name}.mjs`], {
        env,
        encoding: "utf8",
      });
      assert.equal(status, 0, stderr);
      return stdout;
    };
    assert.equal(run("readme"), "200\n");
    assert.match(run("tour"), /^200\n.*3 of 3.*apollo/s);
  } finally {
    await cluster.stop();
  }
});
