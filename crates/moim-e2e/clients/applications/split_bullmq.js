// Enqueues BullMQ jobs. Arguments: a Redis URL, and the numbers of the jobs.
// Without numbers it runs a worker, which appends each number to `DONE_FILE`.

const { appendFileSync } = require("node:fs");
const { setTimeout } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const url = new URL(process.argv[2]);
const numbers = process.argv.slice(3);
const options = { connection: { host: url.hostname, port: Number(url.port) } };

async function work(job) {
  await setTimeout(500);
  appendFileSync(process.env.DONE_FILE, `${job.data.number}\n`);
}

async function enqueue() {
  const queue = new Queue("jobs", options);
  for (const number of numbers) await queue.add("work", { number });
  await queue.close();
}

if (numbers.length > 0) enqueue();
else new Worker("jobs", work, options).on("error", (error) => console.error(error.message));
