// The client `memcached` of npm, told nothing but an address; it checks its results.
const assert = require("assert");
const { promisify } = require("util");
const Memcached = require("memcached");

const [host, port, rounds] = process.argv.slice(3);
const client = new Memcached(`${host}:${port}`);
const call = (name, ...words) => promisify(client[name]).apply(client, words);

(async () => {
  for (let number = 0; number < Number(rounds); number++) {
    const [key, other] = [`n${number}`, `m${number}`];
    await call("set", key, 1, 100);
    await call("set", other, { number }, 100);
    assert.deepStrictEqual(await call("getMulti", [key, other, "absent"]), { [key]: 1, [other]: { number } });
    assert.strictEqual(await call("incr", key, 2), 3);
    assert(await call("cas", key, "x", (await call("gets", key)).cas, 100));
    assert(await call("del", key));
    assert.strictEqual(await call("get", key), undefined);
  }
  client.end();
})();
