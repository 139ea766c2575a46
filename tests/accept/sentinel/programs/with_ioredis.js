// ioredis with Sentinel, alone or under BullMQ.
const fs = require("fs");
const Redis = require("ioredis");

const timeoutMs = process.env.TIMEOUT_S * 1000;
const note = (name, number) => fs.appendFileSync(process.env[name], `${number} ${Date.now() / 1000}\n`);
const connection = new Redis({
  sentinels: process.env.HOSTS.split(",").map((host) => ({ host, port: 26379 })),
  name: "mymaster",
  failoverDetector: true, // without it, ioredis stays at a master that hangs
  sentinelReconnectStrategy: () => timeoutMs, // by default, it listens to a restarted Sentinel after a minute
  connectTimeout: timeoutMs,
  disconnectTimeout: timeoutMs,
  sentinelCommandTimeout: timeoutMs,
  maxRetriesPerRequest: null,
  db: process.env.PROGRAM === "bullmq" ? 3 : 0,
}).on("error", (error) => console.log(error.message));

async function keepWriting(write) {
  for (let number = 0; ; number++) {
    await write(number).then(() => note("SENT", number), (error) => console.log(error.message));
    await new Promise((resolve) => setTimeout(resolve, process.env.GAP_S * 1000));
  }
}

if (process.env.PROGRAM === "ioredis") {
  keepWriting((number) => connection.sadd("ioredis", number));
} else if (process.argv[2] === "work") {
  const options = { connection, stalledInterval: 3000, lockDuration: 3000, maxStalledCount: 10 };
  new (require("bullmq").Worker)("jobs", async (job) => note("DONE", job.data.number), options).on("error", console.log);
} else {
  const queue = new (require("bullmq").Queue)("jobs", { connection }).on("error", console.log);
  keepWriting((number) => queue.add("job", { number }, { removeOnComplete: true }));
}
