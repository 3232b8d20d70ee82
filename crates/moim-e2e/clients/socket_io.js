// One Socket.IO server for each Redis port in the arguments, joined by the Redis adapter and then by its sharded variant.
// Broadcasts, rooms and requests to all servers must reach the clients of every server.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io: connect } = require("socket.io-client");

const ports = process.argv.slice(2).map(Number);
const TIMEOUT_MS = 120_000;

async function start(port, adapter) {
  const publisher = createClient({ socket: { host: "127.0.0.1", port } });
  const subscriber = publisher.duplicate();
  await Promise.all([publisher.connect(), subscriber.connect()]);
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: adapter(publisher, subscriber) });
  const client = connect(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"] });
  const [socket] = await once(server, "connection");
  socket.join(["all", `port ${port}`]);
  client.on("question", (answer) => answer(port));
  // The reply comes after the confirmations of the adapter's subscriptions.
  await subscriber.ping();
  return { port, server, client };
}

async function check(adapter) {
  const members = await Promise.all(ports.map((port) => start(port, adapter)));
  const heard = (event) => Promise.all(members.map(({ client }) => new Promise((done) => client.once(event, done))));
  for (const { port, server } of members) {
    const broadcast = heard("news");
    server.to("all").emit("news", port);
    assert.deepEqual(await broadcast, ports.map(() => port));

    const rooms = heard("private");
    ports.forEach((other) => server.to(`port ${other}`).emit("private", other));
    assert.deepEqual(await rooms, ports);

    // These count the servers with PUBSUB NUMSUB, and wait for an answer from each.
    assert.equal((await server.fetchSockets()).length, ports.length);
    const answers = await server.timeout(TIMEOUT_MS).emitWithAck("question");
    assert.deepEqual(answers.sort(), [...ports].sort());
  }
}

setTimeout(() => assert.fail("a message did not arrive"), 2 * TIMEOUT_MS);
const key = `socket.io-${process.pid}`;
check((publisher, subscriber) => createAdapter(publisher, subscriber, { key, requestsTimeout: TIMEOUT_MS }))
  .then(() => check((publisher, subscriber) => createShardedAdapter(publisher, subscriber, { channelPrefix: key })))
  .then(() => process.exit(0));
