// BullMQ: large scripts that make up their keys, XADD *, and BZPOPMIN.
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");
const { URL, IS_WORKER, done, numbers } = require("./ledger");

const connection = new Redis(URL, { maxRetriesPerRequest: null });

async function produce() {
  const queue = new Queue("jobs", { connection });
  for (const number of numbers()) await queue.add("job", { number });
  process.exit(0);
}

if (IS_WORKER) {
  new Worker("jobs", async (job) => done(job.data.number), { connection, concurrency: 8 }).on("error", console.error);
} else {
  produce();
}
