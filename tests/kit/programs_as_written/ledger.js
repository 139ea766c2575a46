// What each program here is told, and where its workers write down the jobs that they have done.
const fs = require("fs");

exports.URL = process.env.REDIS_URL;
exports.IS_WORKER = process.argv[2] === "work";
exports.done = (number) => {
  fs.appendFileSync(process.env.LEDGER, `${number}\n`);
  return number * 2;
};
// Of the jobs to be sent. One counts as acknowledged when the next is asked for.
exports.numbers = function* () {
  for (let number = Number(process.env.FIRST); number < Number(process.env.JOBS); number++) {
    yield number;
    fs.appendFileSync(process.env.SENT, `${number}\n`);
  }
};
