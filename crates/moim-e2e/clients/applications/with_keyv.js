// Keyv. Arguments: Redis URLs. The writer uses the first, and the reader the second.

const assert = require("node:assert/strict");
const { setTimeout } = require("node:timers/promises");
const { createKeyv } = require("@keyv/redis");

async function main() {
  const [writer, reader] = process.argv.slice(2).map((url) => createKeyv(url, { namespace: "pages", throwOnErrors: true }));
  const pages = [...Array(20).keys()].map((number) => ({ key: `page-${number}`, value: { number } }));
  await writer.setMany(pages);
  for (const { key, value } of pages) assert.deepEqual(await reader.get(key), value);
  await writer.clear();
  for (const { key } of pages) assert.equal(await reader.has(key), false);
  await writer.set("lasting", 1);
  await writer.set("brief", 2, 200);
  while (await reader.has("brief")) await setTimeout(50);
  assert.equal(await reader.get("lasting"), 1);
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
