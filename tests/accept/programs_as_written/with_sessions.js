// connect-redis on node-redis, under a lock of redlock with two resources.
const assert = require("assert");
const { RedisStore } = require("connect-redis");
const Redis = require("ioredis");
const { createClient } = require("redis");
const Redlock = require("redlock");
const { URL, JOBS, done } = require("./ledger");

async function main() {
  const store = new RedisStore({ client: await createClient({ url: URL }).connect() });
  const locks = new Redlock([new Redis(URL)], { retryCount: 0 });
  for (let number = 0; number < JOBS; number++) {
    const lock = await locks.lock(["a", "b"], 60000);
    await assert.rejects(locks.lock("b", 60000));
    await store.set(`s${number}`, { number });
    done((await store.get(`s${number}`)).number);
    await lock.unlock();
  }
  assert.equal(await store.length(), JOBS);
  process.exit(0);
}

main();
