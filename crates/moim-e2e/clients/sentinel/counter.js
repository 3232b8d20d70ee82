// Increments a counter through ioredis's Sentinel client. The arguments are the Sentinels' ports.
const { setTimeout } = require("node:timers/promises");
const Redis = require("ioredis");

async function main() {
  const sentinels = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
  const master = new Redis({ sentinels, name: "mymaster" });
  for (;;) {
    const count = await master.incr("count");
    const [, port] = (await master.info("server")).match(/tcp_port:(\d+)/);
    console.log(`${count} ${port}`);
    await setTimeout(50);
  }
}

main();
