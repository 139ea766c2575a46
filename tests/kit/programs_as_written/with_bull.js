// Bull, with results: BRPOPLPUSH, and scripts that publish.
const assert = require("assert");
const Queue = require("bull");
const { URL, IS_WORKER, done, numbers } = require("./ledger");

const queue = new Queue("jobs", URL).on("error", console.error);

async function produce() {
  const jobs = [];
  for (const number of numbers()) jobs.push(await queue.add({ number }));
  for (const job of jobs) assert.equal(await job.finished(), job.data.number * 2);
  process.exit(0);
}

if (IS_WORKER) queue.process(8, async (job) => done(job.data.number));
else produce();
