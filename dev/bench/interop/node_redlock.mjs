// A benchmark worker that uses node-redlock with its default settings, but unlimited retries.
//
// It takes the server's URL as its argument, and handles one `Run` order as src/worker.rs does.

import { once } from "node:events";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const require = createRequire(`${process.cwd()}/`); // where the packages are installed
const { Redis } = require("ioredis");
const Redlock = require("redlock");

const now = () => Number(process.hrtime.bigint()); // CLOCK_MONOTONIC, like the other workers

const client = new Redis(process.argv[2]);
await client.ping();
const redlock = new Redlock([client], { retryCount: -1 });

const lines = createInterface({ input: process.stdin });
lines.on("close", () => process.exit(1)); // the parent has exited
console.log("[]");
const [order] = await once(lines, "line");
const load = JSON.parse(order).Run;

const turns = [];
do {
  const asked = now();
  const lock = await redlock.lock("key-0", 30_000);
  const entered = now();
  await sleep(load.hold_ms);
  const left = now();
  await lock.unlock();
  turns.push({ key: 0, task: load.first_task, asked, entered, left, done: now() });
} while (turns.at(-1).done < load.until);
console.log(JSON.stringify(turns));
