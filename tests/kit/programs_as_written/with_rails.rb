# The cache of Rails, and a transaction of redis-rb.
require "active_support"
require "active_support/cache/redis_cache_store"

cache = ActiveSupport::Cache::RedisCacheStore.new(url: ENV["REDIS_URL"], error_handler: ->(exception:, **) { raise exception })
client = Redis.new(url: ENV["REDIS_URL"])

def check(found, wanted)
  raise "wrong result: #{found.inspect} instead of #{wanted.inspect}" unless found == wanted
end

cache.write("gone", 1)
cache.clear
check cache.read("gone"), nil
(Integer(ENV["FIRST"])...Integer(ENV["JOBS"])).each do |number|
  values = { "a#{number}" => number, "b#{number}" => [number] }
  cache.write_multi(values, expires_in: 1000)
  check cache.read_multi(*values.keys), values
  cache.delete_matched("?#{number}")
  check cache.fetch("a#{number}") { "anew" }, "anew"
  check client.multi { |unit| [unit.del("a#{number}"), unit.exists("b#{number}")] }, [1, 0]
  %w[LEDGER SENT].each { |name| File.write(ENV[name], "#{number}\n", mode: "a") }
end
