<?php
// Symfony's tagged cache, with the phpredis client. Arguments: Redis URLs. The reader uses the last, and the writer the first.

require 'Symfony/Component/Cache/autoload.php';

use Symfony\Component\Cache\Adapter\{RedisAdapter, RedisTagAwareAdapter};

function check(mixed $found, mixed $expected): void
{
    if ($found !== $expected) {
        throw new RuntimeException('expected ' . json_encode($expected) . ', found ' . json_encode($found));
    }
}

$redis = RedisAdapter::createConnection($argv[1]);
$writer = new RedisTagAwareAdapter($redis, 'app');
$reader = new RedisTagAwareAdapter(RedisAdapter::createConnection(end($argv)), 'app');
$names = array_map(fn ($number) => "item$number", range(0, 5));
$values = fn () => array_map(fn ($name) => $reader->getItem($name)->get(), $names);

foreach ($writer->getItems($names) as $name => $item) {
    $number = array_search($name, $names);
    $writer->saveDeferred($item->set($number)->tag(['all', $number % 2 ? 'odd' : 'even']));
}
check($writer->commit(), true);
check($values(), [0, 1, 2, 3, 4, 5]);
check($writer->invalidateTags(['odd', 'unused']), true);
check($values(), [0, null, 2, null, 4, null]);
check($writer->deleteItem('item2'), true);
check($values(), [0, null, null, null, 4, null]);
check($writer->clear(), true);
check($values(), array_fill(0, 6, null));

// phpredis waits until its timeout if `EXEC` does not return one reply for each command.
check($redis->eval('return 1', ['a', 'b'], 2), 1);
check($redis->multi()->eval('return 1', ['a', 'b'], 2)->incr('c')->exec(), [1, 1]);
