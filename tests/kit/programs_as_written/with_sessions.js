// connect-redis on node-redis, under a lock of redlock with two resources.
const assert = require("assert");
const { RedisStore } = require("connect-redis");
const Redis = require("ioredis");
const { createClient } = require("redis");
const Redlock = require("redlock");
const { URL, done, numbers } = require("./ledger");

async function main() {
  const store = new RedisStore({ client: await createClient({ url: URL }).connect() });
  const locks = new Redlock([new Redis(URL)], { retryCount: 0 });
  const [a, b] = [`a${process.pid}`, `b${process.pid}`];
  let count = await store.length();
  for (const number of numbers()) {
    const lock = await locks.lock([a, b], 60000);
    await assert.rejects(locks.lock(b, 60000));
    await store.set(`s${number}`, { number });
    done((await store.get(`s${number}`)).number);
    await lock.unlock();
    count++;
  }
  assert.equal(await store.length(), count);
  process.exit(0);
}

main();
