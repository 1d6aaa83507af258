// Starts a Kelda broker for a test. docs/test-broker.md is the manual, and index.d.ts has the types.
"use strict";

const { spawn } = require("node:child_process");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const { join } = require("node:path");
const { text } = require("node:stream/consumers");

const executable = join(__dirname, "kelda");

async function startBroker(settings = {}) {
  const overrides = Object.entries(settings).map(([name, value]) => `${name}=${value}`);
  const child = spawn("/bin/sh", [join(__dirname, "supervise.sh"), executable, ...overrides], {
    stdio: ["pipe", "pipe", "inherit"],
    // An application's KAFKA_* variables would configure the broker.
    env: { PATH: process.env.PATH, TMPDIR: process.env.TMPDIR },
    // A signal to the test's process group must not prevent the removal.
    detached: true,
  });
  await once(child, "spawn");
  const exited = once(child, "exit");
  const stop = async () => {
    child.ref();
    child.stdin.destroy();
    await exited;
  };
  const output = await text(child.stdout);
  const [state, bootstrapServers, schemaRegistryUrl, consoleUrl, logPath] = output.split("\n");
  if (state !== "ready") {
    await stop();
    throw new Error(`Kelda did not start:\n${output}`);
  }
  // A broker that the test does not stop must not keep its process alive.
  child.unref();
  child.stdin.unref();
  const log = () => readFileSync(logPath, "utf8");
  return { bootstrapServers, schemaRegistryUrl, consoleUrl, log, stop };
}

module.exports = { executable, startBroker };
