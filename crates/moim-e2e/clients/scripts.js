// Node.js libraries that send scripts. The arguments are the servers' plain ports. The scenario kills a server meanwhile.
'use strict'

const Redis = require('ioredis')
const Redlock = require('redlock')
const { Mutex } = require('redis-semaphore')
const { RateLimiterRedis } = require('rate-limiter-flexible')
const { createClient, defineScript } = require('redis')

const PORTS = process.argv.slice(2).map(Number)
const WORKERS = 6
const ROUNDS = 20
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms))

function equal(found, expected, what) {
  const [left, right] = [found, expected].map((value) => JSON.stringify(value))
  if (left !== right) throw new Error(`${what}: ${left} instead of ${right}`)
}

// Connects to the next node when one is gone.
function client(number) {
  const redis = new Redis({ host: '127.0.0.1', port: PORTS[number % PORTS.length], commandTimeout: 2000 })
  redis.on('error', () => {})
  redis.on('close', () => {
    number += 1
    redis.options.port = PORTS[number % PORTS.length]
  })
  return redis
}

// Workers that each take the lock, look whether they are alone, and let it go.
async function exclusive(name, acquire) {
  let inside = 0
  let rounds = 0
  async function worker(number) {
    while (rounds < ROUNDS * WORKERS) {
      let release
      try {
        release = await acquire(number)
      } catch (error) {
        await sleep(20)
        continue
      }
      inside += 1
      if (inside !== 1) throw new Error(`${name}: ${inside} hold the lock`)
      await sleep(20)
      inside -= 1
      rounds += 1
      await release().catch(() => {})
    }
  }
  await Promise.all(Array.from({ length: WORKERS }, (_, number) => worker(number)))
  console.log(`${name}: ${rounds} times held, never by two`)
}

async function main() {
  const clients = Array.from({ length: WORKERS }, (_, number) => client(number))

  const redlocks = clients.map((one) => new Redlock([one], { retryCount: 50, retryDelay: 20 }))
  await exclusive('redlock', async (number) => {
    const lock = await redlocks[number].lock('redlock', 3000)
    return () => lock.unlock()
  })

  await exclusive('redis-semaphore Mutex', async (number) => {
    const mutex = new Mutex(clients[number], 'mutex', { lockTimeout: 3000, acquireTimeout: 5000, refreshInterval: 0 })
    await mutex.acquire()
    return () => mutex.release()
  })

  const limiters = clients.map((storeClient) => new RateLimiterRedis({ storeClient, points: 40, duration: 60 }))
  const asked = Array.from({ length: 100 }, (_, at) => limiters[at % WORKERS].consume('visitor').then(() => 1, () => 0))
  const granted = (await Promise.all(asked)).reduce((sum, one) => sum + one)
  equal(granted, 40, 'rate-limiter-flexible')
  console.log('rate-limiter-flexible: lets 40 of 100 through')

  const lua = "return redis.call('incrby', KEYS[1], ARGV[1])"
  for (const one of clients) one.defineCommand('plus', { numberOfKeys: 1, lua })
  for (const [at, one] of clients.entries()) equal(await one.plus('ioredis', 2), 2 * (at + 1), 'ioredis defineCommand')
  const piped = await clients[0].multi().plus('ioredis', 1).plus('ioredis', 1).exec()
  equal(piped, [[null, 13], [null, 14]], 'ioredis: scripts in a transaction')
  console.log('ioredis: commands of its own as expected')

  const plus = defineScript({
    NUMBER_OF_KEYS: 1,
    SCRIPT: lua,
    parseCommand: (parser, key, by) => {
      parser.pushKey(key)
      parser.push(String(by))
    },
    transformReply: (reply) => reply,
  })
  const official = await createClient({ url: `redis://127.0.0.1:${PORTS[0]}`, scripts: { plus } }).connect()
  equal(await official.plus('node-redis', 3), 3, 'node-redis: a script')
  equal(await official.multi().plus('node-redis', 3).get('node-redis').exec(), [6, '6'], 'node-redis: a script in a transaction')
  console.log('node-redis: scripts as expected')
  official.destroy()
  clients.forEach((one) => one.disconnect())
}

main().catch((error) => {
  console.error(error)
  process.exit(1)
})
