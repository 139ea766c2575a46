// socket.io's adapter: one server asks the other, and counts on PUBSUB NUMSUB.
const assert = require("assert");
const { setTimeout } = require("timers/promises");
const { createAdapter } = require("@socket.io/redis-adapter");
const Redis = require("ioredis");
const { Server } = require("socket.io");
const { URL, IS_WORKER, done, numbers } = require("./ledger");

const io = new Server({ adapter: createAdapter(new Redis(URL), new Redis(URL)) });

async function produce() {
  while ((await io.of("/").adapter.serverCount()) < 2) await setTimeout(50);
  for (const number of numbers()) {
    assert.deepEqual(await io.serverSideEmitWithAck("job", number), [number * 2]);
  }
  process.exit(0);
}

if (IS_WORKER) io.on("job", (number, answer) => answer(done(number)));
else produce();
