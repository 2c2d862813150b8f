# Keeps setting $KEY through the Sentinel ports of $HOSTS, with redis-rb.
require "redis"

password = ENV.fetch("PASSWORD")
sentinels = ENV.fetch("HOSTS").split.map { |host| { host: host, port: 26379, password: password } }
redis = Redis.new(url: "redis://mymaster", sentinels: sentinels, role: :master, password: password)
loop do
  begin
    redis.set(ENV.fetch("KEY"), 1)
  rescue Redis::BaseConnectionError
    # Expected during a failover.
  end
  sleep 0.1
end
