# redis-rb with Sentinel, alone or under Sidekiq.
require "sidekiq/cli" if ARGV.last == "work"
require "redis"
require "sidekiq"

$stdout.sync = true
Redis.silence_deprecations = true
timeout = Float(ENV["TIMEOUT_S"])
sentinels = ENV["HOSTS"].split(",").map { |host| { host: host, port: 26379 } }
options = { url: "redis://mymaster", sentinels: sentinels, role: :master, timeout: timeout }

def note(name, number)
  File.write(ENV[name], "#{number} #{Time.now.to_f}\n", mode: "a")
end

def keep_writing
  (0..).each do |number|
    begin
      yield number
      note("SENT", number)
    rescue StandardError => error
      puts error.inspect
    end
    sleep Float(ENV["GAP_S"])
  end
end

class Job
  include Sidekiq::Worker

  def perform(number)
    note("DONE", number)
  end
end

Sidekiq.redis = options.merge(db: 4)
case [ENV["PROGRAM"], ARGV.pop] # a worker loads this file once more
in ["redis_rb", _]
  redis = Redis.new(options)
  keep_writing { |number| redis.sadd?("redis_rb", number) }
in [_, "work"]
  Sidekiq::CLI.instance.parse(["-r", File.expand_path(__FILE__), "-c", "2"])
  Sidekiq::CLI.instance.run
in [_, "produce"]
  keep_writing { |number| Job.set(queue: number.odd? ? "parked" : "default").perform_async(number) }
else
  nil
end
