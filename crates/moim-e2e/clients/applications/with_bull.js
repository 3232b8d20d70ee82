// Bull 4. Arguments: Redis URLs. The worker uses the last, and the caller the first.

const assert = require("node:assert/strict");
const Queue = require("bull");

async function main() {
  const queue = new Queue("jobs", process.argv[2]);
  const worker = new Queue("jobs", process.argv.at(-1));
  worker.process(4, async (job) => {
    if (job.attemptsMade < job.opts.attempts - 1) throw new Error("the first attempts fail on purpose");
    return job.data.number + job.attemptsMade;
  });
  const numbers = [1, 2, 3, 4, 5, 6, 7, 8];

  const jobs = await queue.addBulk(numbers.map((number) => ({ data: { number }, opts: { priority: number % 3 } })));
  assert.deepEqual(await Promise.all(jobs.map((job) => job.finished())), numbers);
  assert.equal(await (await queue.add({ number: 3 }, { delay: 300 })).finished(), 3);
  assert.equal(await (await queue.add({ number: 3 }, { attempts: 3, backoff: 100 })).finished(), 5);
  assert.equal(await queue.getCompletedCount(), 10);
  await worker.close();
  await queue.obliterate();
  assert.equal(await queue.getJob(jobs[0].id), null);
  await queue.close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
