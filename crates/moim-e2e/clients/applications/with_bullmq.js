// BullMQ, which reports events through a stream. Arguments: Redis URLs. The worker uses the last, and the caller the first.

const assert = require("node:assert/strict");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");

const TIMEOUT_MS = 180_000;

function options(text) {
  const url = new URL(text);
  return { connection: { host: url.hostname, port: Number(url.port), db: Number(url.pathname.slice(1)) } };
}

async function work(job) {
  if (job.name === "retried") {
    if (job.attemptsMade < 2) throw new Error("the first two attempts fail on purpose");
    return job.attemptsMade;
  }
  if (job.name === "total") return Object.values(await job.getChildrenValues()).reduce((a, b) => a + b);
  return job.data.number + 1;
}

async function main() {
  const caller = options(process.argv[2]);
  const queue = new Queue("jobs", caller);
  const flows = new FlowProducer(caller);
  // Starting at the first event avoids a race between the first job and the first read of the stream.
  const events = new QueueEvents("jobs", { ...caller, lastEventId: "0" });
  const worker = new Worker("jobs", work, { ...options(process.argv.at(-1)), concurrency: 4 });
  const result = (job) => job.waitUntilFinished(events, TIMEOUT_MS);
  const numbers = [...Array(50).keys()];

  const jobs = await queue.addBulk(numbers.map((number) => ({ name: "add", data: { number }, opts: { priority: number % 5 } })));
  for (const number of numbers) assert.equal(await result(jobs[number]), number + 1);
  assert.equal(await result(await queue.add("add", { number: 3 }, { delay: 1_000 })), 4);
  assert.equal(await result(await queue.add("retried", {}, { attempts: 3, backoff: 100 })), 2);
  const children = [1, 2, 3].map((number) => ({ name: "add", queueName: "jobs", data: { number } }));
  assert.equal(await result((await flows.add({ name: "total", queueName: "jobs", children })).job), 9);
  assert.equal(await queue.getCompletedCount(), 56);
  await queue.trimEvents(10);
  await Promise.all([worker, events, flows, queue].map((part) => part.close()));
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
