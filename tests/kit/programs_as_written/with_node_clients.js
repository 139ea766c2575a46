// ioredis with autopipelining, node-redis with its client-side cache, and rate-limit-redis.
const assert = require("assert");
const Redis = require("ioredis");
const { RedisStore } = require("rate-limit-redis");
const { createClient } = require("redis");
const { URL, done, numbers } = require("./ledger");

const TOLD_MS = 10000;

async function main() {
  const writer = new Redis(URL, { enableAutoPipelining: true });
  const reader = await createClient({ url: URL, RESP: 3, clientSideCache: { maxEntries: 100 } }).connect();
  const limit = new RedisStore({ sendCommand: (...words) => writer.call(...words) });
  await limit.init({ windowMs: 3600000 });
  let calls = 0;
  for (const number of numbers()) {
    const replies = await writer.multi().set("kept", number).incr(`count${number}`).exec();
    assert.deepEqual(replies, [[null, "OK"], [null, 1]]);
    for (const until = Date.now() + TOLD_MS; (await reader.get("kept")) !== `${number}`; ) {
      assert(Date.now() < until, "the cache keeps an old value");
      await new Promise((go) => setTimeout(go, 1));
    }
    assert.deepEqual(await Promise.all([writer.getdel(`count${number}`), writer.exists(`count${number}`)]), ["1", 0]);
    assert.equal((await limit.increment(`${process.pid}`)).totalHits, ++calls);
    done(number);
  }
  process.exit(0);
}

main();
