// express-session with connect-redis. Arguments: Redis URLs. Each gets a web server, and one cart visits them all.

const assert = require("node:assert/strict");
const { once } = require("node:events");
// This package exports itself only to `import`, which ignores NODE_PATH.
const { RedisStore } = require(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);
const express = require("express");
const session = require("express-session");
const { createClient } = require("redis");

async function serve(url) {
  const store = new RedisStore({ client: await createClient({ url }).connect() });
  const application = express().use(session({ store, secret: "test", resave: false, saveUninitialized: false }));
  application.get("/:item", (request, response) => {
    request.session.cart = [...(request.session.cart ?? []), request.params.item];
    response.json(request.session.cart);
  });
  const server = application.listen(0, "127.0.0.1");
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

async function main() {
  const shops = await Promise.all(process.argv.slice(2).map(serve));
  const items = ["apple", "pear", "tea", "rice"];
  let cookie = "";
  for (const [index, item] of items.entries()) {
    const response = await fetch(`${shops[index % shops.length]}/${item}`, { headers: { cookie } });
    cookie ||= response.headers.get("set-cookie").split(";")[0];
    assert.deepEqual(await response.json(), items.slice(0, index + 1));
  }
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
