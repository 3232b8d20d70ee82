// redlock. Arguments: Redis URLs. Each gets a worker, which increments a counter under a lock.

const assert = require("node:assert/strict");
const Redis = require("ioredis");
const Redlock = require("redlock");

const LEASE_MS = 120_000;
const ROUNDS = 5;

async function work(client) {
  const redlock = new Redlock([client], { retryCount: 5_000, retryDelay: 20, retryJitter: 20 });
  for (let round = 0; round < ROUNDS; round++) {
    const lock = await redlock.lock("lock:counter", LEASE_MS);
    const count = Number(await client.get("counter"));
    await lock.extend(LEASE_MS);
    await client.set("counter", count + 1);
    await lock.unlock();
  }
}

async function main() {
  const clients = process.argv.slice(2).map((url) => new Redis(url));
  await Promise.all(clients.map(work));
  assert.equal(Number(await clients[0].get("counter")), ROUNDS * clients.length);
  // The manual advises one client. The servers share their keys, so only one of several clients sets the lock.
  await assert.rejects(new Redlock(clients, { retryCount: 0 }).lock("lock:all", LEASE_MS), { name: "LockError" });
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
