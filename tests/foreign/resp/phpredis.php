<?php
// Runs the scenario with phpredis, which returns false for both a null and an error with the prefix ERR.
// Arguments: the host, the port of a default frontend, and the port of one with `resp.distinct_errors = false`.

declare(strict_types=1);

const KEY = 'clock:phpredis';

function same(mixed $actual, mixed $expected): void
{
    if ($actual !== $expected) {
        throw new LogicException('expected ' . var_export($expected, true) . ', got ' . var_export($actual, true));
    }
}

function throws(string $start, callable $command): void
{
    try {
        $result = $command();
    } catch (RedisException $error) {
        same(substr($error->getMessage(), 0, strlen($start)), $start);
        return;
    }
    throw new LogicException("expected the exception $start, got " . var_export($result, true));
}

function connect(string $host, string $port): Redis
{
    $redis = new Redis();
    $redis->connect($host, (int) $port);
    return $redis;
}

function reads(Redis $redis): void
{
    $binary = implode(array_map('chr', range(0, 255)));
    same($redis->ping(), true);
    same($redis->info()['role'], 'master');
    same($redis->get('rows:text'), 'hello');
    same($redis->get('rows:empty'), '');
    same($redis->get('rows:absent'), false);
    same($redis->get('rows:large'), str_repeat($binary, 1024));
    same($redis->mget(['rows:text', 'rows:absent', 'rows:empty']), ['hello', false, '']);
    same($redis->exists('rows:text', 'rows:absent'), 1);
}

function invalidations(Redis $redis): void
{
    $cached = $redis->get(KEY);
    same($redis->get(KEY), $cached);
    same($redis->del(KEY), 1);
    same($redis->get(KEY) > $cached, true);
    foreach ([Redis::MULTI, Redis::PIPELINE] as $mode) {
        $batch = $redis->multi($mode)->get(KEY)->del(KEY)->get(KEY)->get('rows:absent');
        [$old, $deleted, $new, $absent] = $batch->exec();
        same([$new > $old, $deleted, $absent], [true, 1, false]);
    }
}

function errors(Redis $redis): void
{
    throws('NOSUCHGROUP no-such-group:', fn () => $redis->get('nowhere:text'));
    throws('BADKEY bad-key:', fn () => $redis->get('rows:'));
    throws('BADSTATEMENT bad-statement:', fn () => $redis->get('failing:text'));
    throws('NOSUCHGROUP no-such-group:', fn () => $redis->exists('nowhere:text'));
    throws('BADBODY bad-body:', fn () => $redis->del(array_fill(0, 1001, KEY)));

    $cached = $redis->get(KEY);
    throws('BADKEY bad-key:', fn () => $redis->del('rows:', KEY));
    same($redis->get(KEY) > $cached, true);

    // The manual tells applications to check for this.
    same($redis->mget(['rows:text', 'nowhere:text']), false);
    same($redis->get('rows:text'), 'hello');
}

[, $host, $defaultPort, $genericPort] = $argv;
$redis = connect($host, $defaultPort);
reads($redis);
invalidations($redis);
errors($redis);

// The control: with the prefix ERR, a failure looks like a missing row.
$redis = connect($host, $genericPort);
same($redis->get('nowhere:text'), false);
same(str_starts_with($redis->getLastError(), 'ERR no-such-group:'), true);
echo "ok\n";
