# Sidekiq. Arguments: Redis URLs. The worker uses the last, and the caller the first. The worker loads this file too.

require "sidekiq"
require "sidekiq/api"
require "timeout"

TIMEOUT_SECONDS = 180

# Sidekiq 6.4 calls the Redis client in a way that prints a warning with each transaction.
Redis.silence_deprecations = true

class Add
  include Sidekiq::Worker

  def perform(left, right)
    Sidekiq.redis { |redis| redis.rpush("results", left + right) }
  end
end

class Fail
  include Sidekiq::Worker
  sidekiq_options retry: 1
  sidekiq_retry_in { 1 }

  def perform
    Sidekiq.redis { |redis| redis.incr("attempts") }
    raise "every attempt fails on purpose"
  end
end

def expect(actual, expected)
  raise "expected #{expected.inspect}, got #{actual.inspect}" unless actual == expected
end

def wait_until(what)
  Timeout.timeout(TIMEOUT_SECONDS, RuntimeError, "timed out waiting until #{what}") { sleep 0.1 until yield }
end

def results
  Sidekiq.redis { |redis| redis.lrange("results", 0, -1) }.map(&:to_i).sort
end

def enqueue
  10.times { |number| Add.perform_async(number, 1) }
  Sidekiq::Client.push_bulk("class" => Add, "queue" => "urgent", "args" => (10...20).map { |number| [number, 1] })
  Add.perform_in(1, 20, 1)
  Fail.perform_async
  expect Sidekiq::Queue.all.to_h { |queue| [queue.name, queue.size] }, { "default" => 11, "urgent" => 10 }
  expect Sidekiq::ScheduledSet.new.find_job(Add.perform_in(3600, 0, 0)).delete, true
end

def check_jobs
  wait_until("all jobs have run") { results.size >= 21 }
  wait_until("the failing job is dead") { Sidekiq::DeadSet.new.size == 1 }
  expect results, (1..21).to_a
  expect Sidekiq.redis { |redis| redis.get("attempts") }, "2"
  expect Sidekiq::DeadSet.new.first["error_message"], "every attempt fails on purpose"
  # The worker adds to each counter separately, every few seconds.
  wait_until("the statistics are written") { Sidekiq::Stats.new.then { |it| [it.processed, it.failed] == [23, 2] } }
  stats = Sidekiq::Stats.new
  expect [stats.enqueued, stats.scheduled_size, stats.retry_size], [0, 0, 0]
end

def check_remote_control
  expect Sidekiq::ProcessSet.new.map { |process| process["queues"] }, [%w[urgent default]]
  Sidekiq::ProcessSet.new.each(&:stop!)
  wait_until("the worker has signed off") { Sidekiq::ProcessSet.new.size == 0 }
end

if Sidekiq.server?
  # The default is 5 s, after a first pause of 10 s.
  Sidekiq.options[:poll_interval_average] = 1
else
  Sidekiq.redis = { url: ARGV.first }
  enqueue
  worker = spawn({ "REDIS_URL" => ARGV.last }, "sidekiq", "-r", File.expand_path(__FILE__), "-q", "urgent", "-q", "default")
  begin
    check_jobs
    check_remote_control
  ensure
    Process.kill("KILL", worker)
    Process.wait(worker)
  end
end
