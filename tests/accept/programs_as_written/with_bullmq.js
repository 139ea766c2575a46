// BullMQ: large scripts that make up their keys, XADD *, and BZPOPMIN.
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");
const { URL, JOBS, IS_WORKER, done } = require("./ledger");

const connection = new Redis(URL, { maxRetriesPerRequest: null });

async function produce() {
  const queue = new Queue("jobs", { connection });
  for (let number = 0; number < JOBS; number++) await queue.add("job", { number });
  process.exit(0);
}

if (IS_WORKER) {
  new Worker("jobs", async (job) => done(job.data.number), { connection, concurrency: 8 }).on("error", console.error);
} else {
  produce();
}
