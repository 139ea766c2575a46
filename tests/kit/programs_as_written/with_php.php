<?php
// PHP's sessions under their lock, and transactions of phpredis and Predis.
require __DIR__ . "/ledger.php";
require "Predis/autoload.php";

ini_set("session.save_handler", "redis");
ini_set("session.save_path", sprintf("tcp://%s:%d?database=%d", HOST, PORT, DATABASE));
ini_set("session.use_cookies", "0");
ini_set("session.cache_limiter", "");
ini_set("redis.session.locking_enabled", "1");
$phpredis = new Redis();
$phpredis->connect(HOST, PORT);
$phpredis->select(DATABASE);
$predis = new Predis\Client(getenv("REDIS_URL"));

$visits = 0;
foreach (numbers() as $number) {
    session_start();
    check($_SESSION["visits"] ?? 0, $visits);
    $_SESSION["visits"] = ++$visits;
    session_write_close();
    check($phpredis->multi()->set("a$number", $number)->incr("b$number")->exec(), [true, 1]);
    check($predis->transaction(["watch" => "a$number"])->get("a$number")->del(["a$number", "b$number"])->exec(), [$number, 2]);
    done($number);
}
