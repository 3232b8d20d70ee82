// ioredis with MOIM.GET and MOIM.PUT. Arguments: Redis URLs. Each writes a cart, and the first merges them.

const assert = require("node:assert/strict");
const Redis = require("ioredis");

async function main() {
  const clients = process.argv.slice(2).map((url) => new Redis(url));
  const items = clients.map((_, index) => `item-${index}`);
  await Promise.all(clients.map((client, index) => client.call("MOIM.PUT", "cart", items[index])));
  await assert.rejects(clients[0].get("cart"), /CONFLICT/);
  const [context, ...siblings] = await clients[0].call("MOIM.GET", "cart");
  const merged = siblings.map(([value]) => value).sort();
  await clients[0].call("MOIM.PUT", "cart", merged.join(), "CONTEXT", context);
  assert.equal(await clients.at(-1).get("cart"), items.join());
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
