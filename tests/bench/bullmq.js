// node bullmq.js HOST PORT CLIENTS JOBS: half of the clients add jobs and half work. Prints redis-benchmark's CSV line.
const { Queue, Worker } = require("bullmq");

const [host, ...numbers] = process.argv.slice(2);
const [port, clients, jobs] = numbers.map(Number);
// Database 1 is on one shard, which BullMQ's scripts need.
const options = { connection: { host, port, db: 1 } };
const name = `bench-${process.pid}`;
const tookMs = [];
let added = 0;

function fail(error) {
  console.error(error);
  process.exit(1);
}

function report(beganMs) {
  const rate = jobs / ((performance.now() - beganMs) / 1000);
  tookMs.sort((a, b) => a - b);
  const at = (share) => tookMs[Math.floor(share * (jobs - 1))];
  const mean = tookMs.reduce((a, b) => a + b) / jobs;
  console.log(["BullMQ", rate, mean, at(0), at(0.5), at(0.95), at(0.99), at(1)].join(","));
  process.exit(0);
}

async function produce(queue) {
  while (added++ < jobs) await queue.add("job", { addedMs: performance.now() }, { removeOnComplete: true });
}

async function main() {
  const queues = Array.from({ length: clients / 2 }, () => new Queue(name, options));
  const workers = queues.map(() => new Worker(name, async () => {}, options).on("error", fail));
  await Promise.all([...queues, ...workers].map((one) => one.waitUntilReady()));
  const beganMs = performance.now();
  for (const worker of workers) {
    worker.on("completed", (job) => tookMs.push(performance.now() - job.data.addedMs) === jobs && report(beganMs));
  }
  await Promise.all(queues.map(produce));
}

main().catch(fail);
