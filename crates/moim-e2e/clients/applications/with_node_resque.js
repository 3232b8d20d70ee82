// node-resque. Arguments: Redis URLs. The worker and the scheduler use the last, and the caller the first.

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Scheduler, Worker } = require("node-resque");

function options(text) {
  const url = new URL(text);
  return { connection: { host: url.hostname, port: Number(url.port), database: 0 }, timeout: 500 };
}

async function main() {
  const results = [];
  const jobs = {
    note: { perform: async (number) => results.push(number) },
    fail: { perform: () => Promise.reject(new Error("on purpose")) },
  };
  const queue = new Queue(options(process.argv[2]), jobs);
  const worker = new Worker({ ...options(process.argv.at(-1)), queues: ["high", "low"] }, jobs);
  const scheduler = new Scheduler(options(process.argv.at(-1)), jobs);
  await Promise.all([queue, worker, scheduler].map((part) => part.connect()));

  await queue.enqueue("high", "fail", []);
  for (const number of [0, 1, 2, 3, 4, 5]) await queue.enqueue(number % 2 ? "high" : "low", "note", [number]);
  await queue.enqueueIn(300, "low", "note", [6]);
  await Promise.all([worker.start(), scheduler.start()]);
  while (results.length < 7) await sleep(100);
  await Promise.all([worker.end(), scheduler.end()]);
  assert.deepEqual(results, [1, 3, 5, 0, 2, 4, 6]);
  assert.equal(await queue.failedCount(), 1);
  assert.equal((await queue.stats()).processed, "7");
  await queue.end();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
