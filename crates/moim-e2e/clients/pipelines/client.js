// Sends each line of standard input as a pipeline of ioredis's cluster client. See tests/cluster_clients.
const readline = require('node:readline');
const { Cluster } = require('ioredis');

const show = ([error, reply]) => (error ? `!${error.message.replace(/\s+/g, ' ')}` : reply);

async function main() {
  const seeds = process.argv.slice(2).map((port) => ({ host: '127.0.0.1', port: Number(port) }));
  const cluster = new Cluster(seeds, { redisOptions: { connectionName: 'ioredis' } });
  cluster.on('error', (error) => console.error(error.message));
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const commands = line.split('\t').map((command) => command.split(' '));
    const pipeline = cluster.pipeline(commands.map(([name, ...rest]) => [name.toLowerCase(), ...rest]));
    const replies = await pipeline.exec().catch((error) => commands.map(() => [error]));
    console.log(replies.map(show).join('\t'));
  }
  cluster.disconnect();
}

main();
