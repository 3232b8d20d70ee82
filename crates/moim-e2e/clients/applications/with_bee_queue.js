// Bee-Queue. Arguments: Redis URLs. The worker uses the last, and the caller the first.

const assert = require("node:assert/strict");
const { on } = require("node:events");
const Queue = require("bee-queue");

async function main() {
  const queue = new Queue("jobs", { redis: { url: process.argv[2] }, isWorker: false });
  const worker = new Queue("jobs", { redis: { url: process.argv.at(-1) }, activateDelayedJobs: true });
  await Promise.all([queue.ready(), worker.ready()]);
  worker.process(4, async (job) => {
    if (job.options.retries > 0) throw new Error("the first attempts fail on purpose");
    return job.data.number;
  });
  const successes = on(queue, "job succeeded");
  const numbers = [...Array(10).keys()];

  const jobs = numbers.map((number) => queue.createJob({ number }));
  jobs[0].retries(2);
  jobs[1].delayUntil(Date.now() + 300);
  assert.equal((await queue.saveAll(jobs)).size, 0);
  const results = [];
  for await (const [, result] of successes) if (results.push(result) === jobs.length) break;
  assert.deepEqual(results.sort(), numbers);
  assert.equal(await worker.checkStalledJobs(), 0);
  assert.deepEqual(await queue.checkHealth(), { waiting: 0, active: 0, succeeded: 10, failed: 0, delayed: 0, newestJob: 10 });
  await Promise.all([worker.close(), queue.close()]);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
