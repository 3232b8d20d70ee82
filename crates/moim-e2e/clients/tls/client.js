// ioredis over TLS as a restricted user. See tests/tls/libraries.rs.
const assert = require('node:assert');
const fs = require('node:fs');
const { Cluster, Redis } = require('ioredis');

async function main() {
  const [ca, port, clusterPort] = process.argv.slice(2);
  const redisOptions = { tls: { ca: fs.readFileSync(ca) }, username: 'app', password: 's3cret' };
  const host = '127.0.0.1';
  const plain = new Redis(Number(port), host, redisOptions);
  for (const client of [plain, new Cluster([{ host, port: Number(clusterPort) }], { redisOptions })]) {
    for (let number = 0; number < 20; number++) {
      const value = `ioredis ${client === plain} ${number};`.repeat(2000);
      await client.set(`app:${number}`, value);
      assert.equal(await client.get(`app:${number}`), value);
    }
    await client.get('other').catch((error) => console.log(error.message));
    client.disconnect();
  }
}

main();
