// Runs BullMQ jobs one after the other until the input ends. Any error ends the program. Arguments: a port and a database.

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, QueueEvents, Worker } = require("bullmq");

const TIMEOUT_MS = 180_000;
const PAUSE_MS = 500;

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function main() {
  const options = { connection: { host: "127.0.0.1", port: Number(process.argv[2]), db: Number(process.argv[3]) } };
  const queue = new Queue("jobs", options);
  const events = new QueueEvents("jobs", { ...options, lastEventId: "0" });
  const parts = [new Worker("jobs", async (job) => job.data.number + 1, options), events, queue];
  for (const part of parts) part.on("error", fail);
  process.stdin.resume();
  let number = 0;
  for (; !process.stdin.readableEnded; number += 1) {
    const job = await queue.add("add", { number });
    assert.equal(await job.waitUntilFinished(events, TIMEOUT_MS), number + 1);
    console.log(number);
    await sleep(PAUSE_MS);
  }
  assert.equal(await queue.getCompletedCount(), number);
  await Promise.all(parts.map((part) => part.close()));
}

main().catch(fail);
