// The client of ioredis. `__init__.py` describes the input and the output.
const { readFileSync } = require("node:fs");
const { createInterface } = require("node:readline");
const Redis = require("ioredis");

const TIMEOUT_MS = 500;
const RETRIES_MAX = 2;
const tls = { ca: readFileSync(process.env.AUTHORITY) };
const options = {
  name: "mymaster",
  sentinels: process.argv.slice(2).map((address) => {
    const [host, port] = address.split(":");
    return { host, port: Number(port) };
  }),
  password: process.env.PASSWORD,
  sentinelPassword: process.env.PASSWORD,
  tls,
  sentinelTLS: tls,
  enableTLSForSentinelMode: true,
  socketTimeout: TIMEOUT_MS,
  connectTimeout: TIMEOUT_MS,
  sentinelCommandTimeout: TIMEOUT_MS,
};
const clients = [0, 1].map((db) => new Redis({ ...options, db }));
for (const client of clients) client.on("error", (error) => console.error(new Date().toISOString(), error.message));

const call = (target, [name, ...words]) => target[name.toLowerCase()](...words);

async function transact(client, commands) {
  const results = await commands.reduce(call, client.multi()).exec();
  return results.map(([error, reply]) => {
    if (error) throw error;
    return reply;
  });
}

async function send(client, commands) {
  if (commands.length === 1) return call(client, commands[0]);
  // The library aborts a transaction that has lost its connection. A retry waits for the next connection.
  for (let retries = 0; ; retries++) {
    try {
      return await transact(client, commands);
    } catch (error) {
      if (error.name !== "AbortError" || retries === RETRIES_MAX) throw error;
    }
  }
}

createInterface({ input: process.stdin })
  .on("line", async (line) => {
    const begun = performance.now();
    const { id, database, commands } = JSON.parse(line);
    const outcome = await send(clients[database], commands).then(
      (reply) => ({ reply }),
      (error) => ({ error: String(error) }),
    );
    console.log(JSON.stringify({ id, seconds: (performance.now() - begun) / 1000, ...outcome }));
  })
  .on("close", () => process.exit());
