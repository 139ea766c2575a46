// What each program here is told, and where its workers write down the jobs that they have done.
const fs = require("fs");

exports.URL = process.env.REDIS_URL;
exports.JOBS = Number(process.env.JOBS);
exports.IS_WORKER = process.argv[2] === "work";
exports.done = (number) => {
  fs.appendFileSync(process.env.LEDGER, `${number}\n`);
  return number * 2;
};
