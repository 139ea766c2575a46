# Sidekiq, with two queues; it finds REDIS_URL by itself.
require "sidekiq/cli" if ARGV.last == "work"
require "sidekiq"

class Job
  include Sidekiq::Worker

  def perform(number)
    File.write(ENV["LEDGER"], "#{number}\n", mode: "a")
  end
end

case ARGV.pop # a worker loads this file once more
when "work"
  Sidekiq::CLI.instance.parse(["-r", File.expand_path(__FILE__), "-q", "high", "-q", "low"])
  Sidekiq::CLI.instance.run
when "produce"
  (Integer(ENV["FIRST"])...Integer(ENV["JOBS"])).each do |number|
    Job.set(queue: number.even? ? "high" : "low").perform_async(number)
    File.write(ENV["SENT"], "#{number}\n", mode: "a")
  end
end
