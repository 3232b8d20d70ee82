// The clients of ioredis and node-redis. `__init__.py` describes the arguments and the output.
const Redis = require("ioredis");
const { createClient, createCluster, createSentinel } = require("redis");

const TIMEOUT_MS = 500;
// A new client takes much CPU time, so a shorter limit can make the replacements starve each other.
const CONNECT_TIMEOUT_MS = 3000;
const isTuned = process.argv[2] === "tuned";
const [[proxy], sentinels, seeds] = process.argv
  .slice(3)
  .map((ports) => ports.split(",").map((port) => ({ host: "127.0.0.1", port: Number(port) })));

const tuned = (options) => (isTuned ? options : {});
const rotated = (list, count) => list.map((_, at) => list[(at + count) % list.length]);

function ioredis(client) {
  client.on("error", () => {});
  return (key, value) => client.rpush(key, value);
}

function within(ms, promise) {
  if (!isTuned) return promise;
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error("the application's timeout has passed")), ms);
    promise.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

// No timeout of node-redis closes a busy connection. So the tuned application replaces the client.
function nodeRedis(create) {
  let count = 0;
  const connect = () => {
    const client = create(count++).on("error", () => {});
    const ready = client.connect();
    ready.catch(() => {});
    return { client, ready };
  };
  let current = connect();
  return async (key, value) => {
    const used = current;
    try {
      await within(CONNECT_TIMEOUT_MS, used.ready);
      await within(TIMEOUT_MS, used.client.rPush(key, value));
    } catch (error) {
      if (isTuned && current === used) {
        current = connect();
        await used.client.destroy();
      }
      throw error;
    }
  };
}

const timeouts = tuned({ socketTimeout: TIMEOUT_MS, connectTimeout: TIMEOUT_MS });
const clients = {
  "ioredis/plain": ioredis(new Redis({ ...proxy, ...timeouts })),
  "ioredis/Sentinel": ioredis(
    new Redis({ name: "mymaster", sentinels, ...timeouts, ...tuned({ sentinelCommandTimeout: TIMEOUT_MS }) }),
  ),
  "ioredis/cluster": ioredis(new Redis.Cluster(seeds, { redisOptions: timeouts })),
  "node-redis/plain": nodeRedis(() => createClient({ socket: proxy })),
  "node-redis/Sentinel": nodeRedis((count) =>
    createSentinel({ name: "mymaster", sentinelRootNodes: rotated(sentinels, count) }),
  ),
  "node-redis/cluster": nodeRedis((count) =>
    createCluster({ rootNodes: rotated(seeds, count).map((socket) => ({ socket })) }),
  ),
};

let next = 0;
setInterval(() => {
  const number = next++;
  for (const [name, push] of Object.entries(clients)) {
    const log = (event, error = "") => console.log(`${event} ${name} ${number} ${Date.now()} ${error}`);
    log("sent");
    push(`${name}:${number % 30}`, String(number)).then(
      () => log("ended"),
      (error) => log("ended", `${error.constructor.name}: ${error.message}`),
    );
  }
}, 200);
