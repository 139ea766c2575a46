// The clients `memcached` and `memjs` of npm, told nothing but an address; they check their results.
const assert = require("assert");
const { promisify } = require("util");

const [name, host, port, rounds] = process.argv.slice(2);

async function withMemcached() {
  const client = new (require("memcached"))(`${host}:${port}`);
  const call = (name, ...words) => promisify(client[name]).apply(client, words);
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
}

async function withMemjs() {
  const client = require("memjs").Client.create(`${host}:${port}`, { timeout: 10 });
  const read = async (key) => (await client.get(key)).value?.toString();
  for (let number = 0; number < Number(rounds); number++) {
    const key = `j ${number}`;
    assert(await client.set(key, "1", { expires: 100 }));
    assert(!(await client.add(key, "x", {})) && (await client.replace(key, "4", {})));
    assert(await client.append(key, "0"));
    assert.strictEqual((await client.increment(key, 2, {})).value, 42);
    assert.strictEqual((await client.decrement(key, 1, {})).value, 41);
    assert((await client.touch(key, 200)) && (await read(key)) === "41");
    assert((await client.delete(key)) && (await read(key)) === undefined);
  }
  client.close();
}

({ npm: withMemcached, memjs: withMemjs })[name]();
