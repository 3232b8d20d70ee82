<?php
// Laravel, with the phpredis client. Arguments: `queue` or `cache`, then Redis URLs.
// The queue's worker and the cache's reader use the last URL, and the caller uses the first.

require 'Illuminate/autoload.php';

use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Foundation\Application;
use Illuminate\Support\Facades\{Bus, Cache, Facade, Queue, Redis};

const TIMEOUT_SECONDS = 180;

class Add implements ShouldQueue
{
    use Illuminate\Bus\Queueable;

    public function __construct(public int $left, public int $right) {}

    public function handle(): void
    {
        Redis::rpush('results', $this->left + $this->right);
    }
}

class Fail implements ShouldQueue
{
    public int $tries = 3;
    public int $backoff = 1;

    public function handle(): void
    {
        Redis::incr('attempts');
        throw new RuntimeException('every attempt fails on purpose');
    }

    public function failed(Throwable $error): void
    {
        Redis::set('failure', $error->getMessage());
    }
}

function boot(string $first, string $last): Application
{
    $app = new Application(__DIR__);
    $app->instance('config', new Illuminate\Config\Repository([
        'database' => ['redis' => ['client' => 'phpredis', 'default' => ['url' => $first], 'last' => ['url' => $last]]],
        'cache' => ['default' => 'first', 'prefix' => 'cache', 'stores' => [
            'first' => ['driver' => 'redis', 'connection' => 'default'],
            'last' => ['driver' => 'redis', 'connection' => 'last'],
        ]],
        'queue' => ['default' => 'redis', 'failed' => ['driver' => 'null'], 'connections' => [
            'redis' => ['driver' => 'redis', 'queue' => 'default', 'retry_after' => 2 * TIMEOUT_SECONDS, 'block_for' => 1],
        ]],
        'logging' => ['default' => 'errors', 'channels' => ['errors' => ['driver' => 'errorlog']]],
    ]));
    Facade::setFacadeApplication($app);
    $app->singleton(ExceptionHandler::class, Illuminate\Foundation\Exceptions\Handler::class);
    foreach (['Redis', 'Cache', 'Bus', 'Queue'] as $part) {
        $app->register("Illuminate\\$part\\{$part}ServiceProvider");
    }
    $app->boot();
    return $app;
}

function expect(mixed $actual, mixed $expected): void
{
    if ($actual != $expected) {
        throw new RuntimeException('expected '.json_encode($expected).', got '.json_encode($actual));
    }
}

function waitUntil(string $what, Closure $holds): void
{
    for ($deadline = time() + TIMEOUT_SECONDS; !$holds(); usleep(100_000)) {
        if (time() > $deadline) {
            throw new RuntimeException("timed out waiting until $what");
        }
    }
}

/** Runs `artisan queue:work`. */
function work(Application $app): int
{
    $artisan = new Illuminate\Console\Application($app, $app['events'], $app->version());
    $artisan->add(new Illuminate\Queue\Console\WorkCommand($app['queue.worker'], $app['cache.store']));
    return $artisan->call('queue:work', ['--queue' => 'urgent,default', '--sleep' => 0]);
}

function checkQueue(string $workerUrl): void
{
    foreach (range(0, 9) as $number) {
        Bus::dispatch(new Add($number, 1));
    }
    Queue::bulk(array_map(fn ($number) => new Add($number, 1), range(10, 19)), queue: 'urgent');
    Queue::later(1, new Add(20, 1));
    Bus::dispatch((new Add(21, 1))->chain([new Add(22, 1)]));
    Bus::dispatch(new Fail());
    expect([Queue::size(), Queue::size('urgent')], [13, 10]);
    $worker = proc_open([PHP_BINARY, __FILE__, 'worker', $workerUrl], [], $pipes);
    try {
        waitUntil('the failing job has given up', fn () => Redis::get('failure') !== null);
        waitUntil('all jobs have run', fn () => Redis::llen('results') >= 23);
        waitUntil('the queues are empty', fn () => Queue::size() + Queue::size('urgent') === 0);
        expect(collect(Redis::lrange('results', 0, -1))->sort()->values()->all(), range(1, 23));
        expect([Redis::get('attempts'), Redis::get('failure')], [3, 'every attempt fails on purpose']);
        // This is what `artisan queue:restart` writes.
        Cache::forever('illuminate:queue:restart', time());
        waitUntil('the worker has stopped', fn () => !proc_get_status($worker)['running']);
    } finally {
        proc_terminate($worker, SIGKILL);
    }
}

function checkCache(): void
{
    $reader = Cache::store('last');
    $keys = array_map(fn ($number) => "artist:$number", range(1, 200));
    foreach ($keys as $key) {
        Cache::tags(['people', 'artists'])->put($key, $key, 3600);
    }
    Cache::tags(['people', 'authors'])->forever('anne', ['books' => 3]);
    expect(Cache::tags(['visits'])->increment('home', 5), 5);
    expect($reader->tags(['people', 'artists'])->get('artist:7'), 'artist:7');

    $artists = fn () => count(Redis::keys('*:artist:*'));
    expect($artists(), count($keys));
    Cache::tags(['artists'])->flush();
    expect($artists(), 0);
    expect($reader->tags(['people', 'authors'])->get('anne'), ['books' => 3]);
    Cache::tags(['people'])->flush();
    expect($reader->tags(['people', 'authors'])->has('anne'), false);
    expect($reader->tags(['visits'])->increment('home'), 6);

    Cache::putMany(['a' => 1, 'b' => 2], 3600);
    expect($reader->many(['a', 'b']), ['a' => 1, 'b' => 2]);
    expect([$reader->add('a', 3, 3600), $reader->add('c', 3, 3600)], [false, true]);
    $lock = Cache::lock('report', 3600);
    expect([$lock->get(), $reader->lock('report', 3600)->get(), $lock->release()], [true, false, true]);
}

$app = boot($argv[2], end($argv));
match ($argv[1]) {
    'worker' => exit(work($app)),
    'queue' => checkQueue(end($argv)),
    'cache' => checkCache(),
};
