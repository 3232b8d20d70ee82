# Uses Dalli with its defaults. The arguments are the servers' addresses. SASL_USER and SASL_PASSWORD are optional.
require 'dalli'

def check(expected, found)
  raise "expected #{expected.inspect}, found #{found.inspect}" unless expected == found
end

# A slow test machine needs more than the default timeout of one second.
options = { socket_timeout: 60, username: ENV['SASL_USER'], password: ENV['SASL_PASSWORD'] }.compact
cache = Dalli::Client.new(ARGV, options)

cart = { 'items' => [1, 2], 'note' => 'x' * 100_000 }
cache.set('cart', cart, 1000)
check cart, cache.get('cart')
check cart, cache.gat('cart', 2000)
check true, cache.touch('cart', 3000)
check nil, cache.touch('missing', 3000)
# Versions of Dalli differ in their result for a write that was not stored, so these checks read the items.
cache.add('cart', 1)
cache.replace('missing', 1)
check [cart, nil], [cache.get('cart'), cache.get('missing')]
check 'made', cache.fetch('fetched') { 'made' }
check 'made', cache.fetch('fetched') { 'made again' }

_, token = cache.get_cas('fetched')
cache.cas('fetched') { |value| value.upcase }
cache.set_cas('fetched', 'stale', token)
check 'MADE', cache.get('fetched')

check nil, cache.incr('visits')
check 10, cache.incr('visits', 1, 0, 10)
check 15, cache.incr('visits', 5)
check 0, cache.decr('visits', 20)
cache.set('text', 'b', 0, raw: true)
cache.append('text', 'c')
cache.prepend('text', 'a')
check 'abc', cache.get('text', raw: true)

items = (1..300).to_h { |number| ["item:#{number}", number] }
cache.multi { items.each { |key, value| cache.set(key, value) } }
check items, cache.get_multi(*items.keys, 'missing')
check true, cache.delete('cart')
check nil, cache.get('cart')
check ['1.6.18'], cache.version.values.uniq
check ['0'], cache.stats.values.map { |figures| figures['evictions'] }.uniq
cache.flush
check({}, cache.get_multi(*items.keys))
puts 'passed'
