// Starts a Kelda broker for a test. docs/test-broker.md is the manual, and index.d.ts has the types.
"use strict";

const { spawn } = require("node:child_process");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const { join } = require("node:path");
const { text } = require("node:stream/consumers");

const executable = join(__dirname, "kelda");

// Escapes text for a properties file.
const escapeText = (value) =>
  `${value}`.replace(/[^\w.-]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`);

async function startBroker(settings = {}) {
  const lines = Object.entries(settings).map((pair) => `${pair.map(escapeText).join("=")}\n`);
  const child = spawn("/bin/sh", [join(__dirname, "supervise.sh"), executable], {
    stdio: ["pipe", "pipe", "inherit"],
    // An application's KAFKA_* variables would configure the broker.
    env: { PATH: process.env.PATH, TMPDIR: process.env.TMPDIR },
    // A signal to the test's process group must not prevent the removal.
    detached: true,
  });
  await once(child, "spawn");
  const exited = once(child, "exit");
  // If the script has ended, its output has the reason.
  child.stdin.on("error", () => {});
  child.stdin.write(`${lines.join("")}\n`);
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
