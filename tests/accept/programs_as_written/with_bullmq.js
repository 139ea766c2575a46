// BullMQ: large scripts that make up their keys, XADD *, and BZPOPMIN.
const fs = require("fs");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const connection = new Redis(process.env.REDIS_URL, { maxRetriesPerRequest: null });

async function produce() {
  const queue = new Queue("jobs", { connection });
  for (let number = 0; number < Number(process.env.JOBS); number++) await queue.add("job", { number });
  process.exit(0);
}

if (process.argv[2] === "work") {
  const done = async (job) => fs.appendFileSync(process.env.LEDGER, `${job.data.number}\n`);
  new Worker("jobs", done, { connection, concurrency: 8 }).on("error", console.error);
} else {
  produce();
}
