// Adds and runs empty BullMQ jobs for some seconds, and prints how many were completed.
// Arguments: a Redis URL, the seconds, and the number of replicas that must confirm each script, or 0.

const { Queue, Worker } = require("bullmq");
const { Redis } = require("ioredis");

const [url, seconds, replicas] = [process.argv[2], Number(process.argv[3]), Number(process.argv[4])];
const CONNECTIONS = 4;
const JOBS_PER_WORKER = 12;
// These jobs are not counted, because the clients send the texts of their scripts meanwhile.
const WARM_UP_JOBS = CONNECTIONS * JOBS_PER_WORKER;

// BullMQ does not send WAIT itself. All its writes are scripts, so each script is followed by one.
function waitForReplicasAfterScripts() {
  const send = Redis.prototype.sendCommand;
  Redis.prototype.sendCommand = function (command, ...rest) {
    const reply = send.call(this, command, ...rest);
    if (!command.name.startsWith("eval") || command.isConfirmed) return reply;
    // ioredis passes a command to this method again if it was queued while connecting.
    command.isConfirmed = true;
    return Promise.all([reply, this.wait(replicas, 0)]).then(([result]) => result);
  };
}

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function main() {
  if (replicas > 0) waitForReplicasAfterScripts();
  const options = () => ({ connection: new Redis(url, { maxRetriesPerRequest: null }) });
  // Each run has a new queue, because it leaves unfinished jobs behind.
  const name = `jobs-${process.pid}`;
  const queues = Array.from({ length: CONNECTIONS }, () => new Queue(name, options()));
  const workers = queues.map(() => new Worker(name, async () => {}, { ...options(), concurrency: JOBS_PER_WORKER }));
  await Promise.all([...queues, ...workers].map((part) => part.waitUntilReady()));

  let completed = -WARM_UP_JOBS;
  const finish = () => process.stdout.write(`${completed}\n`, () => process.exit(0));
  const add = (queue) => queue.add("empty", { user: completed }, { removeOnComplete: true }).catch(fail);
  workers.forEach((worker, at) => {
    worker.on("error", fail).on("failed", (_, error) => fail(error));
    // Each completed job is replaced. The queue starts with twice as many jobs as the workers run at once.
    worker.on("completed", () => {
      completed += 1;
      if (completed === 0) setTimeout(finish, seconds * 1000);
      add(queues[at]);
    });
    for (let job = 0; job < 2 * JOBS_PER_WORKER; job++) add(queues[at]);
  });
}

main().catch(fail);
