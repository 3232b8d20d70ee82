// A web application that stores its sessions in Moim. Some pages save or end a session while other pages of the same browser
// only refresh it. It prints how many saves were lost and how many logouts were undone; both must be 0.

import http from "node:http";
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient } from "redis";

const [rounds, ...ports] = process.argv.slice(2).map(Number);
const BROWSERS = 16;
const agent = new http.Agent({ keepAlive: true, maxSockets: 4 * BROWSERS });

async function serve(port) {
  const client = createClient({ url: `redis://127.0.0.1:${port}` });
  await client.connect();
  const app = express();
  app.use(session({ store: new RedisStore({ client }), secret: "s", resave: false, saveUninitialized: false }));
  app.get("/save/:cart", (request, response) => {
    request.session.cart = request.params.cart;
    response.end();
  });
  app.get("/page", (request, response) => response.end(request.session.cart ?? "nobody"));
  app.get("/logout", (request, response) => request.session.destroy(() => response.end()));
  const server = app.listen(0, "127.0.0.1");
  // Otherwise the server may close an idle connection just as the agent reuses it.
  server.keepAliveTimeout = 0;
  await new Promise((listening) => server.once("listening", listening));
  return { port: server.address().port, stop: () => (server.close(), client.destroy()) };
}

function get({ port }, path, cookie) {
  return new Promise((resolve, reject) => {
    const options = { host: "127.0.0.1", port, path, agent, headers: cookie ? { cookie } : {} };
    http.get(options, (response) => {
      let body = "";
      response.on("data", (chunk) => (body += chunk));
      response.on("end", () => {
        if (response.statusCode !== 200) return reject(new Error(`${path}: ${response.statusCode} ${body}`));
        resolve({ body, cookie: response.headers["set-cookie"]?.[0].split(";")[0] });
      });
    }).on("error", reject);
  });
}

const servers = await Promise.all(ports.map(serve));
const at = (number) => servers[number % servers.length];
const lost = { saves: 0, logouts: 0 };

/** One browser after the other: each page may be served by another node. */
async function browse(browser) {
  for (let round = browser; round < rounds; round += BROWSERS) {
    const { cookie } = await get(at(round), "/save/old");
    await Promise.all([get(at(round + 1), "/page", cookie), get(at(round), "/save/new", cookie), get(at(round + 2), "/page", cookie)]);
    lost.saves += (await get(at(round + 1), "/page", cookie)).body !== "new";
    await Promise.all([get(at(round + 2), "/page", cookie), get(at(round), "/logout", cookie), get(at(round + 1), "/page", cookie)]);
    lost.logouts += (await get(at(round + 2), "/page", cookie)).body !== "nobody";
  }
}

await Promise.all(Array.from({ length: BROWSERS }, (_, browser) => browse(browser)));
servers.forEach((server) => server.stop());
agent.destroy();
console.log(`${rounds} saves, ${lost.saves} lost; ${rounds} logouts, ${lost.logouts} undone`);
process.exitCode = lost.saves + lost.logouts > 0 ? 1 : 0;
