<?php
// Laravel's queue, whose workers block, and its cache.
require __DIR__ . "/ledger.php";
require "Illuminate/autoload.php";

use Illuminate\Cache\RedisStore;
use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

class Job
{
    public function fire($job, $number): void
    {
        done($number);
        $job->delete();
    }
}

$container = new Container();
$redis = new RedisManager($container, "phpredis", ["default" => ["url" => getenv("REDIS_URL")]]);
$queue = new RedisQueue($redis, retryAfter: 30, blockFor: 1);
$queue->setContainer($container);
$cache = new RedisStore($redis);

while (end($argv) === "work") {
    $queue->pop()?->fire();
}
foreach (numbers() as $number) {
    $cache->putMany(["a" => $number, "b" => [$number]], 1000);
    check($cache->many(["a", "b"]), ["a" => $number, "b" => [$number]]);
    $number % 2 ? $queue->push(Job::class, $number) : $queue->bulk([Job::class], $number);
}
